"""`totemctl cluster adopt`: convert a hand-configured ring into a managed cluster, which replicates corosync.conf.

Each node restarts with a new configuration and key, so the converted nodes form a second ring. Both rings expect the
votes of all nodes. If the conversion is interrupted, at most one ring therefore has quorum, and the remaining nodes can
be converted later.
"""

import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.admin import replica_setup
from totemd.admin.service_units import daemon_unit
from totemd.cli.cluster.adoption_files import AdoptionFiles
from totemd.cli.cluster.adoption_group import AdoptionFollower, AdoptionLeader
from totemd.cli.cluster.adoption_node import AdoptedHost, check_pacemaker
from totemd.client import blocking
from totemd.client.errors import TotemdClientError
from totemd.client.records import Status
from totemd.config.document import Document
from totemd.config.parser import parse, value_of
from totemd.daemon.managed.configuration_files import committed_change
from totemd.errors import ConfigError, printable
from totemd.host.configuration import read_configuration, read_text
from totemd.host.core_files import disable_core_dumps
from totemd.managed.adoption import GROUP, parse_code
from totemd.naming import in_ranges
from totemd.presentation.terminal.command import (
    CommandError,
    NoQuorumError,
    ask_yes_no,
    connect,
    print_result,
    progress,
)
from totemd.presentation.terminal.command_line import EXIT_INTERRUPTED, print_error
from totemd.presentation.terminal.secret_words import read_secret
from totemd.services.changes.majorities import can_go_back
lazy from totemd.cli.daemon import DEFAULT_STATE_DIR

# Only the short secret code is needed. But the user may pipe in the whole output of the first node, which lists all
# node names before the code.
CODE_SIZE_MAX: Final = 65536
"""The maximum number of characters that `totemctl cluster adopt -` reads from standard input."""
POLL_S: Final = 0.05


def adopt(arguments: Namespace) -> int:
    disable_core_dumps()
    files = AdoptionFiles(_state_dir(arguments))
    if arguments.undo:
        return _undo(arguments, files)
    if arguments.finish and not files.prepared:
        raise CommandError("nothing to finish: no conversion to a managed cluster was interrupted on this node")
    if files.agreed or arguments.finish:
        check_pacemaker()
        progress(arguments, "resuming this node's interrupted conversion to a managed cluster")
        files.agree()
        return _switch_over(arguments, files)
    secret = None
    if arguments.code is not None:
        secret = parse_code(read_secret(arguments.code, "Code", CODE_SIZE_MAX, parse_code))
    try:
        with connect(arguments) as client:
            machine = AdoptedHost(arguments, client, files)
            with client.join(GROUP) as group:
                leader = AdoptionLeader(arguments, machine, files, group) if secret is None else None
                (leader or AdoptionFollower(arguments, machine, files, group, secret or b"")).run()
    except KeyboardInterrupt:
        if files.prepared and not files.agreed:
            text = (
                "interrupted; nothing was changed on this node. If the other nodes complete the conversion to a "
                "managed cluster, convert this node too with: totemctl cluster adopt --finish"
            )
            print_error(text, EXIT_INTERRUPTED, as_json=arguments.json)
        raise
    return _switch_over(arguments, files)


def _state_dir(arguments: Namespace) -> Path:
    """Return the daemon's state directory."""
    written = None
    with suppress(OSError, ConfigError):
        written = value_of(parse(read_text(Path(arguments.config)), arguments.config), "system", "state_dir")
    return Path(arguments.state_dir or written or DEFAULT_STATE_DIR).absolute()


def _switch_over(arguments: Namespace, files: AdoptionFiles) -> int:
    """Move this node from its hand-configured ring to the new cluster, whose corosync.conf totemd manages.

    Install the new corosync.conf and keys, restart the daemon, and wait for quorum. An interrupted switch can be
    resumed by running `totemctl cluster adopt` again.
    """
    document = Document(files.new, arguments.config)
    cluster_id, count = document.table("totem").text("cluster_id"), len(document.nodes)
    begun = time.monotonic()
    running = _status(arguments)
    if running is None or running.configuration is None or running.configuration.cluster_id != cluster_id:
        files.install()
        if problem := replica_setup.switch_on(arguments.config):
            progress(arguments, problem)
        progress(arguments, "restarting the daemon")
        _restart(arguments)
    progress(arguments, "waiting for quorum")
    found = _wait_for_status(arguments, cluster_id, lambda status: status.quorate)
    without_quorum_for_s = time.monotonic() - begun
    if found is None or not found.quorate:
        raise NoQuorumError(
            f"this node has switched over to the managed cluster but has no quorum after {arguments.timeout:g} s: "
            "too few other nodes have switched. On each node where `totemctl cluster status` does not show the "
            "managed cluster, run totemctl cluster adopt --finish. To go back instead, run totemctl cluster adopt "
            "--undo on each node that has switched"
        )
    found = _wait_for_status(arguments, cluster_id, lambda status: len(status.members) == count) or found
    files.finish()
    here = {member.nodeid for member in found.members}
    absent = [name for nodeid, name in _names(document).items() if nodeid not in here]
    text = (
        f"This node is now in the managed cluster {found.cluster_name} (members: {len(here)}). "
        "For details, run: totemctl cluster status\n"
    )
    text += f"This node was without quorum for {without_quorum_for_s:.1f} s."
    facts = {"cluster_name": found.cluster_name, "members": len(here), "absent": absent}
    if absent:
        text += (
            f"\nThese nodes still have to be converted: {printable(in_ranges(absent))}. "
            "The cluster continues without them; on each, run totemctl cluster adopt --finish"
        )
    print_result(arguments, text, **facts, without_quorum_s=round(without_quorum_for_s, 1), changed=True)
    return 0


def _names(document: Document) -> dict[int, str]:
    return {table.number("nodeid") or 0: table.text("name") or "" for table in document.nodes}


def _wait_for_status(arguments: Namespace, cluster_id: str | None, enough: Callable[[Status], bool]) -> Status | None:
    """Poll the local daemon until its status shows the cluster `cluster_id` and satisfies the predicate `enough`.

    Return that status. If the command's --timeout expires first, return the last status that showed this cluster, or
    None if none did.
    """
    deadline = time.monotonic() + arguments.timeout
    found = None
    while time.monotonic() < deadline:
        status = _status(arguments)
        if status is not None and status.configuration is not None and status.configuration.cluster_id == cluster_id:
            found = status
            if enough(status):
                break
        time.sleep(POLL_S)
    return found


def _status(arguments: Namespace) -> Status | None:
    """Return the daemon's status, or None if it does not answer."""
    try:
        with blocking.connect(arguments.socket, name="totemctl") as client:
            return client.status()
    except TotemdClientError:
        return None


def _restart(arguments: Namespace) -> None:
    """Restart the daemon. Raise CommandError on failure."""
    command = arguments.restart or f"systemctl restart {daemon_unit()}"
    done = subprocess.run(
        command, shell=True, stdin=subprocess.DEVNULL, stdout=sys.stderr, start_new_session=True, check=False
    )
    if done.returncode:
        raise CommandError(
            f"{command} failed with status {done.returncode}: see the daemon's log, then repeat this command. To go "
            "back, run totemctl cluster adopt --undo"
        )


# Undoing an adoption


def _undo(arguments: Namespace, files: AdoptionFiles) -> int:
    before = files.before
    if before is None:
        raise CommandError(f"{files.state_dir} has no backup from totemctl cluster adopt: there is nothing to undo")
    committed = committed_change(files.state_dir)
    if committed is not None:
        old, now = (read_configuration(arguments.config, files.nodeid, text=text) for text in (before, committed.text))
        if not can_go_back(now, old):
            raise CommandError(
                "cannot undo: nodes, votes or quorum options have changed since totemctl cluster adopt. Nodes with "
                "the old configuration and nodes with the current one could form two quorate partitions. "
                "Revert those changes first with totemctl cluster config edit or totemctl node remove"
            )
    check_pacemaker()
    question = (
        "This node will restart with the configuration that it had before `totemctl cluster adopt`. Continue? [y/N] "
    )
    if not arguments.yes and not ask_yes_no(question):
        raise CommandError("--undo was not confirmed, so nothing was changed; without a terminal, use --yes")
    files.restore()
    _restart(arguments)
    found = _wait_for_status(arguments, None, lambda status: True)
    if found is None:
        raise CommandError(f"the daemon is not responding after {arguments.timeout:g} s: see its log")
    files.forget()
    text = (
        "This node is back in its previous ring. Run `totemctl cluster adopt --undo` on the next node. "
        "Until all nodes are back, the ring with the majority of the votes has quorum."
    )
    print_result(arguments, text, undone=True, changed=True)
    return 0
