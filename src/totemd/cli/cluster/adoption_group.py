"""Coordination of `totemctl cluster adopt`, which hands the management of corosync.conf over to totemd.

The user runs the command on every node. The instance started first is the leader; the others are followers. They talk
through a cpg group on the existing ring, using the messages in `managed.adoption`.
"""

import os
import secrets
import sys
import time
from argparse import Namespace
from collections.abc import Mapping
from typing import Final

from totemd.cli.cluster.adoption_files import AdoptionFiles
from totemd.cli.cluster.adoption_node import AdoptedHost
from totemd.client.blocking import BlockingGroup
from totemd.client.records import Delivered, MembersChanged
from totemd.config.model import TransportKind
from totemd.diagnosis.names import counted
from totemd.errors import BadPacket, MachineError, OperatorError
from totemd.ids import NodeId
from totemd.managed.adoption import (
    SECRET_SIZE,
    Go,
    Leader,
    LeaderAnnouncement,
    Message,
    Offer,
    OfferRejected,
    Ready,
    Registration,
    WrongCode,
    code_of,
    decode,
    encode,
)
from totemd.managed.editing.conversion import AdoptedNode, adopted_text
from totemd.naming import abbreviated
from totemd.presentation.terminal.command import CommandError, ask_yes_no, print_result, progress
from totemd.seal.keys import KeyRing, new_key

EXPECTED_PAUSE: Final = "2 to 5 seconds"
"""The downtime that the confirmation prompt predicts for restarting all daemons."""

LEADER_TIMEOUT_S: Final = 10.0
"""How long `totemctl cluster adopt CODE` waits to hear from the node on which the adoption was started."""

FOLLOWERS_TIMEOUT_S: Final = 1800.0
"""How long the first `totemctl cluster adopt` waits for the command to be run on all other nodes."""

SETTLE_S: Final = 0.1
"""Seconds that `totemctl cluster adopt` waits for further cpg events after the user answers its confirmation prompt.

This reveals any node that dropped out while the prompt was open. Each event restarts the wait.
"""


class _Participant:
    """Base class for one node's instance of `totemctl cluster adopt`, which puts corosync.conf under totemd's control.

    The command runs on all nodes at once. One instance (the leader) creates the new configuration, and the others (the
    followers) receive it.
    """

    def __init__(
        self, arguments: Namespace, machine: AdoptedHost, files: AdoptionFiles, group: BlockingGroup, secret: bytes
    ) -> None:
        self.arguments = arguments
        self.machine = machine
        self.files = files
        self.group = group
        self.secret = secret
        self.stored = b""
        """The id of the proposed corosync.conf and keys that this node has saved to disk; empty until it has.

        The proposal (an `Offer`) comes from the node that coordinates `totemctl cluster adopt`.
        """

    def send(self, message: Message) -> None:
        # Use safe delivery, so that no node acts on a message before all nodes have it.
        self.group.multicast(encode(self.secret, self.machine.nodeid, message), safe=True)

    def read(self, event: Delivered) -> Message | None:
        """Decode a message from a node's `totemctl cluster adopt` command, or return None if it is malformed.

        Messages are authenticated with a secret code that the user copies to each node. Raise WrongCode if the sender
        has a different code.
        """
        try:
            return decode(self.secret, event.nodeid, event.data)
        except BadPacket as error:
            progress(self.arguments, f"ignoring an invalid message from node {event.nodeid} ({error})")
            return None

    def store(self, offer: Offer, *, same_file: bool) -> None:
        """Save the corosync.conf and keys in `offer`, sent by the node that coordinates `totemctl cluster adopt`.

        Then multicast `Ready` on success, or `OfferRejected` on failure. Pass `same_file=True` if the coordinator and
        this node currently have the same configuration.
        """
        try:
            self.machine.store(offer, same_file=same_file)
        except (BadPacket, OperatorError, MachineError, CommandError) as error:
            self.send(OfferRejected(offer.ident, str(error)[:1000]))
            return
        self.stored = offer.ident
        progress(self.arguments, "this node is ready")
        self.send(Ready(offer.ident))

    def goes(self, message: Message | None) -> bool:
        """Return whether `message` is the `Go` message, which tells this node to switch to the new corosync.conf.

        If so, record the decision on disk. The node that coordinates `totemctl cluster adopt` sends `Go` once all nodes
        have stored the new file.
        """
        if isinstance(message, Go) and message.ident == self.stored:
            # With the order on disk, an interrupted `totemctl cluster adopt` can finish the switch later.
            self.files.agree()
            return True
        return False


class AdoptionFollower(_Participant):
    """A node's part in a `totemctl cluster adopt` that was started on another node: receiving the new corosync.conf."""

    def run(self) -> None:
        """Receive and save a new configuration from the node that coordinates `totemctl cluster adopt`.

        Block until the coordinator tells all nodes to switch to the new configuration. Raise CommandError on failure.
        """
        deadline = time.monotonic() + LEADER_TIMEOUT_S
        leader, digest = self._wait_for_leader(deadline)
        progress(
            self.arguments,
            f"{self.machine.name_of(leader)} is leading the conversion to a managed cluster; "
            "waiting until all nodes are ready",
        )
        for event in self.group:
            if isinstance(event, Delivered):
                message = self.read(event) if event.nodeid == leader else None
                if isinstance(message, Offer):
                    self.store(message, same_file=digest == self.machine.card.digest)
                elif self.goes(message):
                    return
            elif gone := [change for change in event.left if change.nodeid == leader]:
                name = self.machine.name_of(leader)
                if gone[0].reason == "nodedown":
                    raise CommandError(
                        f"lost contact with {name}, which leads the conversion to a managed cluster; nothing was "
                        "changed on this node. If the other nodes have switched over, run totemctl cluster adopt "
                        "--finish"
                    )
                # The leader left cleanly, so an order to switch would have been delivered before this event.
                self.files.forget()
                raise CommandError(
                    f"{name} cancelled the adoption (the conversion to a managed cluster); nothing was changed"
                )

    def _wait_for_leader(self, deadline: float) -> tuple[NodeId, bytes]:
        """Wait to hear from the leader, the node on which `totemctl cluster adopt` was started first.

        Reply with this node's name and public key. Return the leader's node id and the hash of its corosync.conf.
        """
        while (event := self.group.next_event(max(0.0, deadline - time.monotonic()))) is not None:
            if not isinstance(event, Delivered):
                continue
            try:
                message = self.read(event)
            except WrongCode:
                raise CommandError(
                    f"wrong code: it is not the one that {self.machine.name_of(event.nodeid)} printed; copy the code "
                    "from the output of totemctl cluster adopt on that node"
                ) from None
            if isinstance(message, LeaderAnnouncement):
                self.send(self.machine.card)
                return event.nodeid, message.digest
        raise CommandError(
            "`totemctl cluster adopt` is not waiting on any other node of this ring. Start it without a code on one "
            "node and leave it running, then run it on the other nodes with the code that the first one prints"
        )


class AdoptionLeader(_Participant):
    """The coordinator of `totemctl cluster adopt`, which creates the new corosync.conf and keys for all nodes.

    It runs on the node where the user starts the command first.
    """

    def __init__(self, arguments: Namespace, machine: AdoptedHost, files: AdoptionFiles, group: BlockingGroup) -> None:
        super().__init__(arguments, machine, files, group, secrets.token_bytes(SECRET_SIZE))
        self._cluster_id = secrets.token_bytes(16)
        self._dropped_settings: list[str] = []
        self._begun = False
        self._waits_for: frozenset[NodeId] = frozenset()
        key_ring = KeyRing(new_key(os.urandom)).to_bytes()
        nodes = frozenset(machine.names)
        self._leader = Leader(
            nodes, machine.nodeid, machine.card, machine.identity, key_ring, self._compose, os.urandom
        )

    def run(self) -> None:
        """Coordinate `totemctl cluster adopt`: send all nodes a new corosync.conf and keys, then order the switch.

        Return once that order has been delivered. Raise CommandError on failure.
        """
        if not self.arguments.yes and not sys.stdin.isatty():
            raise CommandError("cannot ask for confirmation without a terminal: use --yes")
        if len(self.machine.names) > 1:
            self._print_code()
        deadline = time.monotonic() + FOLLOWERS_TIMEOUT_S
        try:
            while not self._begun:
                self._offer_when_all_present()
                if self._leader.complete:
                    self._begin()
                elif (event := self.group.next_event(max(0.0, deadline - time.monotonic()))) is not None:
                    self._handle_event(event)
                else:
                    minutes = f"{FOLLOWERS_TIMEOUT_S / 60:.0f} minutes"
                    raise CommandError(
                        f"`totemctl cluster adopt` timed out: not all nodes were ready within {minutes}; nothing was "
                        "changed"
                    )
        finally:
            if not self._begun:
                self.files.forget()
        while not self._handle_event(self.group.next_event()):
            pass

    def _begin(self) -> None:
        """Ask the user to confirm `totemctl cluster adopt`, then tell all nodes to use the new corosync.conf.

        Nothing is sent if a node has dropped out while the user was deciding.
        """
        self._confirm()
        while (event := self.group.next_event(SETTLE_S)) is not None:
            self._handle_event(event)
        if self._leader.offer is not None and self._leader.complete:
            # It may have started while this command waited.
            self.machine.check_no_pmxcfs()
            # Set this before sending: if the command is interrupted from now on, the others may have the order.
            self._begun = True
            self.send(Go(self._leader.offer.ident))

    def _offer_when_all_present(self) -> None:
        """Send the new configuration and keys if every node is running `totemctl cluster adopt`.

        Otherwise print the names of the nodes that are still missing.
        """
        missing = self._leader.missing
        if missing and missing != self._waits_for:
            names = abbreviated(self.machine.name_of(nodeid) for nodeid in sorted(missing))
            progress(self.arguments, f"waiting for {names}")
        self._waits_for = missing
        offer = self._leader.next_offer()
        if offer is not None:
            progress(self.arguments, "all nodes have connected; sending the configuration and keys")
            self.send(offer)

    def _handle_event(self, event: Delivered | MembersChanged | None) -> bool:
        """Handle a cpg message or membership change on the node that coordinates `totemctl cluster adopt`.

        Return True for the final message, which tells all nodes to switch to the new corosync.conf.
        """
        if event is None:
            return False
        if isinstance(event, MembersChanged):
            own = self.machine.nodeid
            if any(change.nodeid != own for change in event.joined):
                self.send(LeaderAnnouncement(self.machine.card.digest))
            for change in event.left:
                if change.nodeid != own:
                    self._leader.gone(change.nodeid)
            return False
        try:
            message = self.read(event)
        except WrongCode:
            raise CommandError(
                f"{self.machine.name_of(event.nodeid)} is already leading the conversion to a managed cluster: "
                "run totemctl cluster adopt here with the code printed on that node"
            ) from None
        if message is None:
            return False
        self._leader.receive(event.nodeid, message)
        for nodeid, reason in self._leader.unfit.items():
            raise CommandError(
                f"adoption cancelled because {self.machine.name_of(nodeid)} cannot switch over to the managed "
                f"cluster: {reason}"
            )
        if isinstance(message, Offer):
            self.store(message, same_file=True)
        return self.goes(message)

    def _compose(self, cards: Mapping[NodeId, Registration]) -> str:
        configuration = self.machine.configuration
        own = self.machine.card.version
        for nodeid, card in cards.items():
            if card.version != own:
                raise CommandError(
                    f"{self.machine.name_of(nodeid)} runs totemd {card.version} but this node runs {own}: install the "
                    "same version on all nodes and restart the daemons one by one"
                )
        nodes = {nodeid: AdoptedNode(card.name, card.uuid, card.public_key) for nodeid, card in cards.items()}
        text, self._dropped_settings = adopted_text(
            self.machine.text, configuration, nodes, cluster_id=self._cluster_id, transport=self._transport
        )
        return text

    @property
    def _transport(self) -> TransportKind:
        kind = self.machine.configuration.transport.kind
        if self.arguments.transport is not None:
            return TransportKind(self.arguments.transport)
        return TransportKind.UDPU if kind is TransportKind.KNET else kind

    def _print_code(self) -> None:
        code = code_of(self.secret)
        others = [self.machine.name_of(nodeid) for nodeid in self.machine.names if nodeid != self.machine.nodeid]
        text = (
            f"Leave this running. On each other node ({abbreviated(others)}), run:\n  totemctl cluster adopt {code}\n"
            "Nothing changes until all of them are ready and you confirm here."
        )
        print_result(self.arguments, text, code=code, nodes=others)

    def _confirm(self) -> None:
        """Print what `totemctl cluster adopt` will change, and raise CommandError unless the user confirms."""
        configuration, transport = self.machine.configuration, self._transport
        lines = [f"All {counted(len(self.machine.names), 'node')} are ready."]
        if transport is not configuration.transport.kind:
            lines.append(f"The transport will be {transport.value} instead of {configuration.transport.kind.value}.")
        if self._dropped_settings:
            lines.append(
                f"Settings removed because managed clusters do not use them: {', '.join(self._dropped_settings)}."
            )
        differing = [
            self.machine.name_of(nodeid)
            for nodeid, card in self._leader.cards.items()
            if card.digest != self.machine.card.digest
        ]
        if differing:
            lines.append(f"The configuration on {', '.join(differing)} differs, and will be replaced by this node's.")
        lines.append(
            "All daemons will restart now, along with services that require them (pacemaker). Messages pause for "
            f"{EXPECTED_PAUSE}."
        )
        if not self.arguments.json:
            print("\n".join(lines), flush=True)
        if not self.arguments.yes and not ask_yes_no("Switch over? [y/N] "):
            raise CommandError("cancelled; nothing was changed")
