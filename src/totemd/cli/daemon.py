"""`totemd`: read and validate the configuration, then run as one node of the ring until stopped."""

import argparse
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Final, NoReturn, cast

lazy import trio

from totemd.cli.deferred import UNUSED_BY_SERVERS, defer
from totemd.config import Configuration
from totemd.config.document import Document
from totemd.config.nodes import address_advice
from totemd.daemon.start_files import (
    check_key,
    last_committed,
    protection,
    read_committed,
    state_dir_of,
    with_provisional,
)
from totemd.errors import AddressAway, ConfigError, MachineError, OperatorError
from totemd.host.configuration import DEFAULT_FILE, FIRST_STEPS, read_configuration, read_text
from totemd.host.container import in_image
from totemd.host.core_files import disable_core_dumps, enable_fatal_traceback
from totemd.host.start_error import clear_start_error, note_start_error
from totemd.host.state import DEFAULT_STATE_DIR as DEFAULT_STATE_DIR
from totemd.presentation.terminal.command_line import (
    Help,
    Parser,
    Version,
    flush_or_discard_output,
    os_error_text,
    prepare_streams,
    print_error,
)
lazy from totemd.admin.node_files import describes_no_cluster
lazy from totemd.admin.service_units import advised_unit
lazy from totemd.cli import entry
lazy from totemd.cli.container_start import prepare
lazy from totemd.cli.running import run
lazy from totemd.config.model import LoggingSettings
lazy from totemd.daemon.clock import Clock
lazy from totemd.daemon.last_will import CrashNotifier
lazy from totemd.daemon.main import Daemon
lazy from totemd.daemon.managed.node_files import load_identity
lazy from totemd.daemon.managed.own_address import AddressSearch
lazy from totemd.daemon.managed.path_allowlist import PathAllowlist
lazy from totemd.daemon.managed.tasks import Managed
lazy from totemd.diagnosis.failure_timeout import configured, timeout_lines
lazy from totemd.diagnosis.startup import HostFiles, start_fault
lazy from totemd.host.address_wait import wait_for_own_address
lazy from totemd.host.addresses import may_bind
lazy from totemd.host.logs import Logger
lazy from totemd.managed.change import Change
lazy from totemd.managed.text import digest
lazy from totemd.presentation.terminal.command import print_json
lazy from totemd.services.changes.listed import lists_node

DEFAULT_RUN_DIR: Final = "/run/totemd"

EXIT_OK: Final = 0
EXIT_ERROR: Final = 1
EXIT_USAGE: Final = 64
EXIT_INTERRUPTED: Final = 130

RESTART_IN_PROCESS: Final = -1
"""An internal exit status that makes `totemd` start its daemon again within the same process.

It is used when a new configuration version cannot be applied while the daemon is running.
"""

EXIT_KILLED: Final = 255


class Removed(OperatorError):
    """This host has been removed from its cluster, so restarting the daemon would not help."""

    exit_status = EXIT_KILLED


_EPILOG: Final = """\
examples:
  totemd -t     check /etc/corosync/corosync.conf and print its failure timeout
  totemd        run the daemon (always in the foreground; use systemd or the
                shell's & to run it in the background)
  totemd -c cluster.conf --node n2 --state-dir d2/state --run-dir d2/run
                run one of several nodes on one host, without root

signals:
  SIGTERM, SIGINT   leave the ring cleanly, then exit
  SIGHUP            reload the configuration file on this node only (for all
                    nodes: totemctl reload)

files:
  RUN_DIR/totemd.sock    the socket for totemctl and other clients
  STATE_DIR/ringid_ID    the ring number, which must survive restarts
  STATE_DIR/history_ID   this node's event history, for totemctl history

Exit status: 0 clean shutdown, 1 configuration or runtime error (see the log), 64 usage error, 255 killed by
another node, or removed from the cluster
"""


class _Parser(Parser):
    def error(self, message: str) -> NoReturn:
        self.print_usage(sys.stderr)
        print(f"totemd: {message} (see totemd --help)", file=sys.stderr)
        sys.exit(EXIT_USAGE)


def main(arguments: list[str] | None = None) -> int:
    """Run `totemd` and return its exit status. User errors print one line, never a traceback."""
    prepare_streams()
    defer(*UNUSED_BY_SERVERS)
    try:
        parser = _parser()
        options = parser.read_and_warn(arguments)
        if options.json and not options.test:
            parser.error("--json needs -t")
        if options.whole_node and not in_image():
            parser.error("--whole-node works only in the container image")
        status = _run(options)
        sys.stdout.flush()
        return status
    except KeyboardInterrupt:
        # This happens only during startup. Later the daemon handles signals itself and leaves the ring cleanly.
        return EXIT_INTERRUPTED
    except OSError as error:
        print(f"totemd: {os_error_text(error)}", file=sys.stderr)
        flush_or_discard_output()
        return EXIT_ERROR


def _run(options: argparse.Namespace) -> int:
    disable_core_dumps()
    try:
        if options.test:
            return _test(options)
        # This must happen before anything imports trio.
        defer("ssl", "hmac")
        served = -1
        keeper = CrashNotifier(_prepare_whole_node(options) if options.whole_node else ())
        while True:
            configuration, committed = _wait_for_local_address(options)
            status = _serve(configuration, committed, options, keeper)
            if status != RESTART_IN_PROCESS or configuration.config_version <= served:
                return EXIT_ERROR if status == RESTART_IN_PROCESS else status
            served = configuration.config_version
    except (OperatorError, MachineError) as error:
        if options.json:
            status = int(getattr(error, "exit_status", EXIT_ERROR))
            print_error(_explained(error, options), status, as_json=True)
            return status
        print(f"totemd: {_explained(error, options)}", file=sys.stderr)
        if describes_no_cluster(Path(options.config)):
            text = f"totemd: {options.config} is the sample file from a package and describes no cluster. {FIRST_STEPS}"
            print(text, file=sys.stderr)
            # EXIT_USAGE keeps systemd from restarting the unit every two seconds.
            return EXIT_ERROR if options.test else EXIT_USAGE
        return int(getattr(error, "exit_status", EXIT_ERROR))


def _prepare_whole_node(options: argparse.Namespace) -> list[str]:
    return prepare(Path(options.config), options.state_dir, options.run_dir)


def _explained(error: Exception, options: argparse.Namespace) -> str:
    """Return an error with its remedy, and leave both for `totemctl why`."""
    state_dir = state_dir_of(options.config, options.state_dir)
    fault = start_fault(HostFiles(options.config, state_dir, options.keyfile, options.node))
    text, remedy = str(error), "" if fault is None else fault.advice(None, advised_unit()).text
    if fault is not None and fault.sentence not in text:
        text = f"{text}; {fault.sentence}"
    if not options.test:
        note_start_error(options.run_dir, text, remedy, "" if fault is None else fault.identity)
    return f"{text}. To do: {remedy}" if remedy else text


def _test(options: argparse.Namespace) -> int:
    configuration = read_configuration(options.config, options.node, keyfile=options.keyfile)
    _check_state_dir(_state_dir(options, configuration))
    warnings = [*map(str, configuration.warnings), *check_key(configuration), *_check_version(configuration, options)]
    local, transport, timeout = configuration.local, configuration.transport.kind.value, configured(configuration)
    if options.json:
        facts = {"file": configuration.file, "nodes": len(configuration.nodes), "nodeid": local.nodeid}
        facts |= {"name": local.name, "transport": transport, "protection": protection(configuration)}
        print_json({**facts, "failure_timeout": timeout, "warnings": warnings})
        return EXIT_OK
    for warning in warnings:
        print(f"totemd: warning: {warning}", file=sys.stderr)
    print(
        f"{configuration.file} is valid: {len(configuration.nodes)} nodes, this is node {local.nodeid} "
        f"({local.name or local.address}), transport {transport}, {protection(configuration)}"
    )
    print(*timeout_lines(timeout), sep="\n")
    return EXIT_OK


def _check_state_dir(state_dir: Path) -> None:
    """Raise MachineError if the state directory's path, or one of its parents, is a regular file."""
    for path in (state_dir, *state_dir.parents):
        if os.path.isfile(path):
            raise MachineError(f"cannot use the state directory {state_dir}: {path} is a file; choose a directory")


def _wait_for_local_address(options: argparse.Namespace) -> tuple[Configuration, Change | None]:
    """Load the configuration, and wait until an interface has the ring address that it gives this node.

    Return the configuration and the cluster-wide `Change` that produced it. The change is None if the cluster does not
    replicate corosync.conf.
    """

    # At boot, the network may come up after the daemon has started.
    def find() -> tuple[str, tuple[Configuration, Change | None]]:
        found = _active_configuration(options)
        first = found[0].transport.local_address
        if not found[0].uses_several_networks:
            return first, found
        # One usable address is enough. The other links come up when their addresses appear.
        return next(filter(may_bind, found[0].local.bind_addresses.values()), first), found

    def tell(text: str) -> None:
        print(f"totemd: {text}", file=sys.stderr, flush=True)

    def start_search() -> AddressSearch | None:
        state_dir = state_dir_of(options.config, options.state_dir)
        committed = last_committed(state_dir)
        if committed is None:
            return None
        text = committed.text
        known = read_committed(options.config, text, state_dir, options.node, options.keyfile, address_needed=False)
        return AddressSearch(known, text, state_dir, tell) if known.allows_address_changes else None

    configuration, committed = wait_for_own_address(find, tell, start_search)
    for link, address in configuration.local.bind_addresses.items():
        if configuration.allows_address_changes and not may_bind(address):
            advice = address_advice(configuration.local, link)
            tell(f"starting without link {link}, because no interface has the address {address} yet; {advice}")
    return configuration, committed


def _active_configuration(options: argparse.Namespace) -> tuple[Configuration, Change | None]:
    """Return the configuration to run with, and the `Change` that produced it, if any.

    If totemd replicates corosync.conf, both come from the last committed version in the state directory. Otherwise
    corosync.conf itself is read, and the change is None. Raise ConfigError or MachineError if there is no usable
    configuration.
    """
    configuration: Configuration | None = None
    problem: OperatorError | MachineError | None = None
    try:
        configuration = read_configuration(options.config, options.node, keyfile=options.keyfile)
    except (OperatorError, MachineError) as error:
        problem = error
    committed = last_committed(_state_dir(options, configuration))
    if committed is None:
        if configuration is None:
            assert problem is not None
            raise problem
        return configuration, None
    try:
        active = read_committed(
            options.config, committed.text, _state_dir(options, configuration), options.node, options.keyfile
        )
    except AddressAway:
        raise
    except ConfigError as error:
        _check_not_removed(committed, _state_dir(options, configuration))
        where = _state_dir(options, configuration) / "changes"
        raise ConfigError(
            f"{error.text}. This error is in version {committed.version} of the cluster's configuration, which the "
            f"daemon loads from {where} instead of corosync.conf. If no node can run with that version, stop all "
            f"daemons. Then, on every node, fix corosync.conf, raise config_version in it, and move {where} away",
            file=error.file,
            line=error.line,
            key=error.key,
        ) from None
    cluster_id = None if configuration is None else configuration.cluster_id
    if cluster_id not in (None, active.cluster_id):
        raise ConfigError(
            f"this configuration is for a different cluster: the state directory {_state_dir(options, configuration)} "
            f"belongs to {active.cluster_name}; leave that cluster (totemctl cluster separate), or restore that "
            "cluster's corosync.conf",
            file=options.config,
        )
    return active, committed


def _check_not_removed(committed: Change, state_dir: Path) -> None:
    """Raise Removed if this host's UUID is no longer in the nodelist that the cluster last committed."""
    identity = load_identity(state_dir)
    document = Document(committed.text, "configuration")
    listed = [(table.text("uuid") or "").lower() for table in document.nodes]
    if identity is not None and all(listed) and identity.uuid.hex() not in listed:
        raise Removed(
            f"this host was taken out of the cluster {document.table('totem').text('cluster_name')}: version "
            f"{committed.version} of the cluster's configuration does not list this host. To rejoin as a new node, "
            "get a ticket with `totemctl cluster invite` on a member, then run `totemctl cluster join --replace` here"
        )


def _state_dir(options: argparse.Namespace, configuration: Configuration | None) -> Path:
    if configuration is None:
        return state_dir_of(options.config, options.state_dir)
    return Path(options.state_dir or configuration.system.state_dir or DEFAULT_STATE_DIR)


def _check_version(configuration: Configuration, options: argparse.Namespace) -> list[str]:
    """Return a warning if corosync.conf differs from the configuration that the managed cluster last committed."""
    committed = last_committed(_state_dir(options, configuration))
    if committed is None:
        return []
    if digest(read_text(Path(options.config))) == digest(committed.text):
        return []
    text = (
        f"{options.config} differs from version {committed.version} of the cluster's configuration, which is in "
        "effect; `totemctl cluster config diff` shows the differences, and `totemctl cluster config apply` "
        "proposes this file as the next version"
    )
    return [text]


def _parser() -> Parser:
    parser = _Parser(
        prog="totemd",
        description="Form a ring with the other nodes in corosync.conf, order messages, and provide quorum.",
        epilog=_EPILOG,
        formatter_class=Help,
    )
    parser.add_argument(
        "-c", "--config", default=DEFAULT_FILE, metavar="FILE", help=f"configuration file (default: {DEFAULT_FILE})"
    )
    parser.add_argument("-f", action="store_true", help="ignored: totemd always runs in the foreground")
    parser.add_argument("-t", "--test", action="store_true", help="check the configuration and exit")
    parser.add_argument("--json", action="store_true", help="with -t: print the result as a JSON object")
    parser.add_argument("-v", "--version", action=Version, const="totemd")
    parser.add_argument(
        "--state-dir",
        type=Path,
        metavar="DIR",
        help=f"state directory (default: system.state_dir in the configuration, else {DEFAULT_STATE_DIR})",
    )
    parser.add_argument("--run-dir", type=Path, default=Path(DEFAULT_RUN_DIR), metavar="DIR", help="socket directory")
    parser.add_argument(
        "--node",
        metavar="NODE",
        help="name, id or address of this host in the nodelist; needed only if it cannot be detected",
    )
    parser.add_argument(
        "--keyfile", metavar="FILE", help="key file for an encrypted ring (default: totem.keyfile in the configuration)"
    )
    parser.add_argument(
        "--whole-node",
        action="store_true",
        help="as the container image's entry point: also run the store and the web UI, as configured",
    )
    return parser


def _serve(
    configuration: Configuration, committed: Change | None, options: argparse.Namespace, keeper: CrashNotifier
) -> int:
    state_dir = _state_dir(options, configuration)
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    enable_fatal_traceback()
    os.umask(0o022)
    logger = Logger(_log_settings(configuration, state_dir))
    nodeid = str(configuration.local.nodeid)

    def read(text: str | None = None) -> Configuration:
        own = daemon.address
        if text is None:
            return read_configuration(options.config, nodeid, (own,), options.keyfile, running_at=own)
        return read_configuration(options.config, nodeid, (own,), options.keyfile, with_provisional(text, state_dir))

    try:
        managed = None
        if configuration.cluster_id is not None:
            managed = _managed(configuration, committed, options, state_dir, read)
        daemon = Daemon(
            configuration,
            state_dir=state_dir,
            run_dir=options.run_dir,
            logger=logger,
            read_configuration=read if managed is None else lambda: read(managed.text_in_force()),
            managed=managed,
            keeper=keeper,
        )
        clear_start_error(options.run_dir)
        handled = _ignore_signals_after_shutdown(daemon)
        status = run(daemon.run, cast("trio.abc.Clock", Clock()))
        clear_start_error(options.run_dir)
        restarts = status == EXIT_ERROR and managed is not None and managed.needs_restart
        for number in handled:
            # At exit Python resets signal handlers to the default action, but leaves ignored signals ignored.
            signal.signal(number, signal.SIG_DFL if restarts else signal.SIG_IGN)
        return RESTART_IN_PROCESS if restarts else status
    except (OperatorError, MachineError) as error:
        print(f"totemd: {_explained(error, options)}", file=sys.stderr)
        return EXIT_ERROR
    finally:
        logger.close()


def _ignore_signals_after_shutdown(daemon: Daemon) -> tuple[int, ...]:
    """Arrange for SIGTERM and SIGHUP to be ignored once the daemon has shut down. Return both signal numbers.

    A late signal would otherwise turn a clean exit into a failure.
    """

    def handle(number: int, frame: FrameType | None) -> None:
        # During startup, the signal must still terminate the process. After shutdown, it would only turn a clean exit
        # into a failure.
        if not daemon.ended:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    numbers = signal.SIGTERM, signal.SIGHUP
    for number in numbers:
        signal.signal(number, handle)
    return numbers


def _log_settings(configuration: Configuration, state_dir: Path) -> LoggingSettings:
    """Return the daemon's logging settings. May raise MachineError.

    If corosync.conf is replicated, log files outside this host's list of allowed paths are left out.
    """
    if configuration.cluster_id is None:
        return configuration.logging
    # In a managed cluster, other nodes can change the configuration. They must not be able to make this host write to
    # arbitrary paths.
    return PathAllowlist(state_dir).permitted(configuration.logging)


def _managed(
    configuration: Configuration,
    committed: Change | None,
    options: argparse.Namespace,
    state_dir: Path,
    read: Callable[[str], Configuration],
) -> Managed:
    def parse(text: str) -> Configuration | None:
        return read(text) if lists_node(text, configuration.local.nodeid) else None

    return Managed(file=Path(options.config), state_dir=state_dir, committed=committed, parse=parse)


if __name__ == "__main__":
    sys.exit(entry.totemd())
