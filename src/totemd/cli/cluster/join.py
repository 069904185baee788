"""`totemctl cluster join`: add this host to a cluster, using a credential (ticket) issued by a member.

The protocol logic is in `managed.join.joiner`. This module does the I/O: connecting to the member, testing the network,
writing files and starting the daemon.
"""

import os
import ssl
import subprocess
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Final

from totemd.admin import replica_setup
from totemd.admin.inviter import RETRY_S, JoinFailed, connect_to_member, rejection
from totemd.admin.service_units import daemon_unit, expects_runner, has_systemd, has_unit, systemctl
from totemd.cli.cluster import probing as cluster_probing
from totemd.cli.cluster.files import NodeFiles, default_node_name, given_addresses
from totemd.cli.cluster.unattended.existing_node import report_existing_node
from totemd.cli.signals import Signals
from totemd.client import blocking
from totemd.client.errors import TotemdClientError
from totemd.config.uidgid import access_warnings
from totemd.daemon.managed.node_files import load_identity
from totemd.documents import InvalidDocument
from totemd.errors import BadPacket, OperatorError
from totemd.files.core.round import OVERRIDABLE
from totemd.host import container
from totemd.host.addresses import machine_subnets
from totemd.host.configuration import DEFAULT_FILE
from totemd.host.core_files import disable_core_dumps
from totemd.host.tls_frames import receive_frame
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.managed.editing.nodelist import JOINING_VOTES, Links, check_node_name
from totemd.managed.identity import Identity, new_identity
from totemd.managed.join.joiner import JOIN_TIMEOUT_S, Finish, Joiner, JoinerAction, Probe, Send, Store
from totemd.managed.join.link_addresses import choose_links
from totemd.managed.join.messages import FROM_MEMBER_MAX, TEXTS_MAX, Report, decode, encode
from totemd.managed.join.probe import ProbeOrder, Proofs
from totemd.managed.join.ticket import TICKET_SIZE_MAX, Ticket, parse_ticket
from totemd.naming import abbreviated, name_and_id
from totemd.presentation.terminal.command import CommandError, print_result, print_warning, progress
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.presentation.terminal.interrupted import report_interrupt
from totemd.presentation.terminal.operations import local_session
from totemd.presentation.terminal.secret_words import read_secret
from totemd.seal.keys import KeyRing
from totemd.seal.verdict import Reason
lazy from totemd.cli.cluster import guards

POLL_S: Final = 0.2
GUARDS_MIN_S: Final = 30.0


def join(arguments: Namespace) -> int:
    disable_core_dumps()
    with Signals() as signals:
        return _join(arguments, signals)


def _join(arguments: Namespace, signals: Signals) -> int:
    ticket = parse_ticket(read_secret(arguments.ticket, "Ticket", 2 * TICKET_SIZE_MAX, parse_ticket))
    name = arguments.node_name or ticket.replaces or default_node_name()
    if name != ticket.replaces:
        check_node_name(name)
    _check_options(arguments, ticket)
    files = NodeFiles.of(arguments)
    begun = not arguments.replace and files.has_begun(ticket.cluster)
    if arguments.if_needed and not begun and report_existing_node(arguments, files, ticket.cluster, ticket.cluster_id):
        return 0
    deadline = time.monotonic() + arguments.timeout + arguments.timeout_per_use_s * (ticket.uses - 1)
    if begun and (running := _running_node(arguments)) is not None:
        nodeid, cluster = running
        if cluster != ticket.cluster:
            raise CommandError(f'this host runs a daemon of cluster "{cluster}", but the ticket is for another cluster')
        # An earlier attempt completed everything but the final wait.
        return _finish(arguments, files, Finish(nodeid, 0), deadline, name, ticket.cluster, None)
    replaces = _check_may_join(arguments, files, begun)
    identity = (load_identity(files.state_dir) if begun else None) or new_identity(os.urandom)
    attempt = _Attempt(arguments, ticket, identity, name, files)
    with (
        report_interrupt(
            arguments, lambda: _RESUME_HINT if attempt.reported else "this host was not added to the cluster"
        ),
        container.setting_up(files.config),
        _undone_unless_listed(attempt, begun),
    ):
        with signals.held():
            aside = _put_aside(arguments, files) if replaces else None
            files.begin_joining(identity, ticket.cluster)
        finish = _join_in_time(attempt, deadline)
        hint = _start(arguments, files, resumed=begun)
    if hint is not None:
        text = f"This host is {name_and_id(finish.nodeid, name)} of {ticket.cluster}. "
        text += "It can vote once it joins the ring.\n"
        text += f"Start its daemon within {finish.patience_s} s:\n  {hint}{_replica_hint(files)}"
        facts = {"nodeid": finish.nodeid, "name": name, "cluster_name": ticket.cluster, "put_aside": aside}
        print_result(arguments, text, **facts, counted=False, start=hint, changed=True)
        return 0
    return _finish(arguments, files, finish, deadline, name, ticket.cluster, aside)


_RESUME_HINT: Final = (
    "this host may already be in the nodelist, without votes, and its daemon may have been started. To resume, run "
    "totemctl cluster join with the same ticket (without --replace); to undo, run totemctl cluster leave"
)
_DAEMON_STARTED_HINT: Final = (
    "the daemon is already running and will finish joining the cluster. To undo, run totemctl cluster leave"
)


def _finish(
    arguments: Namespace, files: NodeFiles, finish: Finish, deadline: float, name: str, cluster: str, aside: str | None
) -> int:
    progress(arguments, "waiting for this host to become a voting member")
    with report_interrupt(arguments, lambda: _DAEMON_STARTED_HINT):
        _wait_until_counted(arguments, finish.nodeid, deadline)
        _wait_until_guarded(arguments, finish.nodeid, deadline)
    files.end_joining()
    facts = {"nodeid": finish.nodeid, "name": name, "cluster_name": cluster, "put_aside": aside}
    text = f"This host is {name_and_id(finish.nodeid, name)} of {cluster}.{_replica_hint(files)}"
    if _has_votes(arguments) and not replica_setup.wait_until_counted(files.config):
        text += "\nIts replica of the shared files is still catching up. Before you stop another node, check: "
        text += "totemctl files status"
    print_result(arguments, text, **facts, counted=True, changed=True)
    return 0


def _has_votes(arguments: Namespace) -> bool:
    try:
        with blocking.connect(arguments.socket, name="totemctl") as client:
            return any(node.local and node.votes for node in client.nodes())
    except TotemdClientError:
        return False


def _replica_hint(files: NodeFiles) -> str:
    """Return instructions for starting totemd-files (the replicated file service), or "" if systemd starts it."""
    hint = replica_setup.start_hint(files.config)
    return f"\nTo run a replica of the shared files:\n  {hint}" if hint else ""


def _check_options(arguments: Namespace, ticket: Ticket) -> None:
    """Validate the options of `totemctl cluster join`, or raise WrongUsage.

    --address and --link must be IP addresses. --votes must not exceed the limit in the invitation, `ticket`.
    """
    for address in given_addresses(arguments):
        try:
            ip_address(address)
        except ValueError:
            option = "--address" if address == arguments.address else "--link"
            raise WrongUsage(f'{option}: "{address}" is not an IP address; host names are not resolved') from None
    if arguments.votes is not None and arguments.votes > ticket.votes:
        raise WrongUsage(
            f"--votes: this ticket allows at most {ticket.votes} vote{'' if ticket.votes == 1 else 's'}, not "
            f"{arguments.votes}; get another ticket with totemctl cluster invite --votes {arguments.votes}"
        )


def _check_may_join(arguments: Namespace, files: NodeFiles, begun: bool) -> bool:
    """Check that this host may join a cluster, and return whether a previous cluster's files must be moved away first.

    Raise CommandError if a daemon is running, or if this host is already a node and --replace was not given. `begun`
    means that an interrupted join is being resumed, so existing files are expected.
    """
    if (running := _running_node(arguments)) is not None:
        raise CommandError(
            f'this host is already a node of cluster "{running[1]}" and its daemon is running; tickets are '
            f"for new hosts. To join again, run totemctl cluster leave, then totemctl cluster join --replace. "
            f"If the node was already removed, run systemctl stop {daemon_unit()} instead of the leave command"
        )
    found = [] if begun else files.leftovers()
    if found and not arguments.replace:
        raise CommandError(
            f"this host is already a node: {'; '.join(found)}. Use --replace to move these files aside and join as a "
            "new node"
        )
    return bool(found)


def _put_aside(arguments: Namespace, files: NodeFiles) -> str:
    """Move the files of this host's previous cluster into a backup directory, and return that directory's path."""
    files.put_aside()
    progress(
        arguments,
        f"moving the previous cluster's files to {files.aside}; "
        "a failed join moves them back, unless the new cluster may already have added this host",
    )
    return str(files.aside)


@contextmanager
def _undone_unless_listed(attempt: _Attempt, begun: bool) -> Iterator[None]:
    """Undo what a join attempt has written on this host if the `with` block fails.

    The files are kept if the cluster may already have added this host to its nodelist. Pass `begun=True` when resuming
    an earlier join; the files are then always kept.
    """
    try:
        yield
    except BaseException:
        # The cluster may add this host as soon as the host reports a successful network test. If this command resumes
        # an earlier join (`begun`), that report may have been sent back then.
        if not begun and not attempt.reported:
            attempt.files.forget_joining()
        raise


def _join_in_time(attempt: _Attempt, deadline: float) -> Finish:
    while True:
        try:
            return attempt.run()
        except JoinFailed as error:
            if not error.again or time.monotonic() + RETRY_S >= deadline:
                raise
            attempt.report_retry(error)
            time.sleep(RETRY_S)


class _Attempt:
    """The part of `totemctl cluster join` that runs before the daemon is started on the new host.

    It contacts the cluster member that invited this host, tests the network, and saves the cluster's configuration.
    """

    def __init__(self, arguments: Namespace, ticket: Ticket, identity: Identity, name: str, files: NodeFiles) -> None:
        self._arguments = arguments
        self._ticket = ticket
        self._identity = identity
        self._name = name
        self.files = files
        self.reported = False
        """Whether `totemctl cluster join` has got so far that the cluster may have added this host to its nodelist.

        That is so once this host has told the cluster that it can reach the members, or has received corosync.conf.
        """
        self._last_failure = ""
        self._connecting: set[str] = set()

    def _report_once(self, text: str) -> None:
        if text not in self._connecting:
            self._connecting.add(text)
            progress(self._arguments, text)

    def report_retry(self, failure: JoinFailed) -> None:
        """Report why the join is being retried, unless the reason is the same as last time."""
        if str(failure) != self._last_failure:
            self._last_failure = str(failure)
            progress(self._arguments, f"{failure}\ntrying again")

    def run(self) -> Finish:
        """Make one attempt to join. Raise JoinFailed or MachineError on failure."""
        with connect_to_member(self._ticket, self._report_once) as connection:
            address, *_ = *given_addresses(self._arguments), str(connection.getsockname()[0]).partition("%")[0]
            joiner = Joiner(
                self._ticket,
                self._identity,
                name=self._name,
                address=address,
                votes=self._ticket.votes if self._arguments.votes is None else self._arguments.votes,
                nodeid=self._arguments.node_id,
            )
            progress(self._arguments, "connected to the member that issued the ticket")
            actions = joiner.connected()
            while True:
                for action in actions:
                    finish = self._perform(connection, joiner, action, address, actions)
                    if finish is not None:
                        return finish
                try:
                    actions = joiner.receive(decode(receive_frame(connection, FROM_MEMBER_MAX)))
                except BadPacket as error:
                    raise JoinFailed(f"protocol error while talking to the inviting node: {error}") from None
                except OSError as error:
                    text = f"the connection to the inviting node was lost: {error.strerror or error}"
                    raise JoinFailed(text, again=True) from None

    def _perform(
        self,
        connection: ssl.SSLSocket,
        joiner: Joiner,
        action: JoinerAction,
        address: str,
        more: list[JoinerAction],
    ) -> Finish | None:
        if isinstance(action, Send):
            self.reported = self.reported or (isinstance(action.message, Report) and not action.message.problems)
            try:
                connection.sendall(encode(action.message))
            except OSError as error:
                raise JoinFailed(
                    f"the connection to the inviting node was lost: {error.strerror or error}", again=True
                ) from None
        elif isinstance(action, Probe):
            more += joiner.probed(*self._probe(action.order, address))
        elif isinstance(action, Store):
            progress(self._arguments, "writing this host's configuration")
            self._store(action)
            more += joiner.stored()
        elif isinstance(action, Finish):
            return action
        else:
            raise rejection(action)
        return None

    def _probe(self, order: ProbeOrder, address: str) -> tuple[tuple[str, ...], Proofs, Links]:
        """Test that this joining host can exchange packets with the cluster's members on every link.

        `order` lists the members to contact. `address` is this host's address on the first link. Return three values:
        - The problems found.
        - Secret values from the members' replies, which prove that the replies arrived.
        - This host's addresses on the other links.
        """
        try:
            links = choose_links(order, given_addresses(self._arguments)[1:], machine_subnets())
        except OperatorError as error:
            raise JoinFailed(str(error)) from None
        progress(self._arguments, "testing the network between this host and the members' ring addresses")
        problems, proofs = cluster_probing.probe(order, address, print_warning)
        for further, (number, own) in zip(order.further, links, strict=True):
            progress(self._arguments, f"testing link {number} between this host ({own}) and the members")
            more, proven = cluster_probing.probe(further, own, print_warning)
            problems, proofs = problems + more, proofs + proven
        return problems[:TEXTS_MAX], proofs, links

    def _store(self, action: Store) -> None:
        reservation = action.reservation
        try:
            text = Change.decode(reservation.record).text
        except BadPacket as error:
            raise JoinFailed(f"the inviting node sent an invalid configuration: {error}") from None
        self.reported = True
        keys = b""
        if reservation.keys:
            # The key ring is written as root, so parse and re-encode it instead of trusting the received bytes.
            try:
                keys = KeyRing.parse(reservation.keys).for_newcomer().to_bytes()
            except OperatorError as error:
                raise JoinFailed(f"the inviting node sent invalid keys: {error}") from None
        configuration = self.files.check_text(text, str(reservation.nodeid))
        self.files.check_paths(configuration, state_dir_given=self._arguments.state_dir is not None)
        for warning in access_warnings(configuration):
            print_warning(warning)
        # The units belong to the host's own daemon, not to one with another configuration.
        if reservation.guards and has_systemd() and str(self.files.config) == DEFAULT_FILE:
            _install_guards(reservation.guards)
        self.files.write_joined(reservation.record, text, keys)


def _install_guards(data: bytes) -> None:
    try:
        guards.install(data)
    except (OSError, InvalidDocument) as error:
        raise JoinFailed(
            f"cannot guard the units of the cluster's services: {error}. Repeat this command, or run "
            "`totemd-services cleanup` to remove the guards that were written"
        ) from None


def _start(arguments: Namespace, files: NodeFiles, *, resumed: bool = False) -> str | None:
    """Start the daemon on the newly joined host, and return None. Raise JoinFailed if systemctl fails.

    If the user has to start the daemon (--no-start, or no systemd unit), return the shell command for that instead.
    """
    if problem := replica_setup.begin(files.config, node_state=files.state_dir, resumed=resumed):
        progress(arguments, problem)
    if arguments.start is not None or (has_unit() and not arguments.no_start):
        progress(arguments, "starting the daemon")
    if arguments.start is not None:
        # A new session lets the daemon outlive the terminal. Standard output is reserved for this command's JSON.
        subprocess.Popen(arguments.start, shell=True, stdin=subprocess.DEVNULL, stdout=2, start_new_session=True)
        return None
    if container.has_entry_point() and not arguments.no_start:
        return None
    if arguments.no_start or not has_unit():
        return files.start_hint()
    unit = daemon_unit()
    for word in ("enable", "restart"):
        done = systemctl(word, unit)
        if done.returncode:
            raise JoinFailed(
                f"systemctl {word} {unit} failed: {done.stderr.strip()}; fix the unit or start totemd manually"
            )
    return None


def _running_node(arguments: Namespace) -> tuple[NodeId, str] | None:
    """Return the node id and cluster name of the daemon running on this host, or None."""
    try:
        with blocking.connect(arguments.socket, name="totemctl") as client:
            names = [entry.value for entry in client.cmap_list("totem.cluster_name")]
            return client.welcome.nodeid, str(names[0]) if names else ""
    except TotemdClientError:
        return None


def _wait_until_counted(arguments: Namespace, nodeid: NodeId, deadline: float) -> None:
    """Wait until the local daemon reports that this node is a voting member. Raise JoinFailed on timeout."""
    problem = "the local daemon is not responding"
    while time.monotonic() < deadline:
        try:
            with blocking.connect(arguments.socket, name="totemctl") as client:
                problem = _why_not_voting(client, nodeid)
            if not problem:
                return
        except JoinFailed:
            raise
        except TotemdClientError as error:
            problem = f"the local daemon is not responding ({error})"
        time.sleep(POLL_S)
    raise JoinFailed(
        f"this host was added but has no votes yet: {problem}. See the daemon's log. The cluster "
        f"reserves the nodelist entry for {JOIN_TIMEOUT_S} s. To resume, run totemctl cluster join with the same "
        "ticket (without --replace)"
    )


def _wait_until_guarded(arguments: Namespace, nodeid: NodeId, deadline: float) -> None:
    """Wait until this host's runner has guarded the cluster's services (OWN-45). Raise JoinFailed.

    The guards that came with the join lack what only this host's unit files pull in, and the payloads of agents.
    """
    if not expects_runner(arguments.socket) or not replica_setup.is_switched_on():
        return
    # The wait for the vote may have used up the time.
    deadline = max(deadline, time.monotonic() + GUARDS_MIN_S)
    while problem := _why_unguarded(arguments, nodeid):
        if time.monotonic() >= deadline:
            raise JoinFailed(
                f"this host is a member, but its next boot may start the units of the cluster's services: {problem}. "
                "Do not reboot it. See `totemctl health`, and run totemctl cluster join with the same ticket again"
            )
        time.sleep(POLL_S)


def _why_unguarded(arguments: Namespace, nodeid: NodeId) -> str:
    try:
        with local_session(arguments) as session:
            # Otherwise the files await a recovery, which may need this node.
            if session.store.status()["reason"] not in OVERRIDABLE:
                session.store.barrier()
            names = session.services.view().unguarded_on(nodeid)
    except TotemdClientError as error:
        return f"it cannot read the shared files ({error})"
    return f"totemd-services has not guarded {abbreviated(names)}" if names else ""


def _why_not_voting(client: blocking.BlockingClient, nodeid: NodeId) -> str:
    """Return why this newly joined node's votes do not count towards quorum yet, or "" if they do.

    Raise JoinFailed if the cluster has already removed the node from its nodelist.
    """
    status = client.status()
    if any(refusal.reason == Reason.UNLISTED for refusal in status.refused_by):
        # A node that rejects us as unlisted has a newer configuration than the one this host received.
        raise JoinFailed(
            "the cluster dropped this host's reservation in the nodelist because the host did not join the ring "
            f"within {JOIN_TIMEOUT_S} s. Stop the daemon (systemctl stop {daemon_unit()}) and run totemctl cluster "
            "join again"
        )
    if len(status.members) < 2:
        return "the local daemon has found no other node"
    if not status.quorate:
        return "there is no quorum"
    entries = {entry.key: entry.value for entry in client.cmap_list("nodelist.node.")}
    for key, value in entries.items():
        if key.endswith(".nodeid") and value == nodeid:
            return (
                "the nodelist still marks this node as joining"
                if key[: -len("nodeid")] + JOINING_VOTES in entries
                else ""
            )
    return "the configuration no longer lists this node"
