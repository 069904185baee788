"""The doctor: checks that this node and the network to the other nodes are fit for a cluster."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Annotated

from totemd.admin.errors import CommandError
from totemd.admin.monitoring.state import observed
from totemd.admin.operation import Declaration, Field, operation
from totemd.admin.replica_setup import connect_store
from totemd.admin.service_units import advised_unit, left_without_corosync
from totemd.admin.session import Session
from totemd.client._decoding import decode
from totemd.client.errors import ProtocolError, TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import socket_path
from totemd.config.model import Configuration
from totemd.config.transport import PORT_MAX, link_port
from totemd.diagnosis.doctor import checks
from totemd.diagnosis.doctor.cluster import check_health, check_store
from totemd.diagnosis.doctor.links import check_links, each_link, named
from totemd.diagnosis.doctor.peers import check_network
from totemd.diagnosis.doctor.report import ReportLine, as_problem, line_of, unknown
from totemd.diagnosis.finding import Finding, found
from totemd.diagnosis.health.measure import with_usage
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.diagnosis.names import names_of
from totemd.diagnosis.startup import cannot_start, missing_address
from totemd.diagnosis.store_startup import store_absence
from totemd.errors import MachineError, OperatorError
from totemd.host.configuration import DEFAULT_FILE, read_configuration
from totemd.host.paths import path_exists
from totemd.host.start_error import read_start_error
from totemd.host.state import DEFAULT_STATE_DIR
from totemd.record import record


@record
class HostOptions:
    """The daemon's options. Without `config`, the file and the node are those of the running daemon."""

    config: str | None = None
    state_dir: Path | str | None = None
    keyfile: str | None = None
    node: str | None = None


@record
class DoctorReport:
    """The result of each check of this node and its network."""

    findings: tuple[ReportLine, ...]


_RUNNING_DAEMON = HostOptions()


@operation(
    Declaration(
        "Test the network",
        "doctor",
        risk="Test packets go to all nodes, on a port of their own. The ring is not disturbed.",
        route="POST /network/test",
        right="network_test",
        audit="started a network test",
    )
)
def run_network_test(
    session: Session,
    seconds: Annotated[float, Field("Seconds to listen for other nodes", 0, 60)] = 5.0,
    port: Annotated[int | None, Field("Port", local=True)] = None,
    host: Annotated[HostOptions, Field("Files", local=True)] = _RUNNING_DAEMON,
    show: Annotated[Callable[[ReportLine], object], Field("Output", local=True)] = lambda line: None,
) -> DoctorReport:
    """Check this node, and test the network to the other nodes.

    Nodes that run the test at the same time also compare multicast in both directions, and their clocks.
    """
    lines, names = [], known_names(session)
    for finding in examine(session, host, seconds, port):
        lines.append(line_of(finding, advised_unit(), names))
        show(lines[-1])
    return DoctorReport(tuple(lines))


def known_names(session: Session) -> dict[int, str]:
    """Return the names of the nodes, if the daemon answers."""
    with suppress(TotemdClientError):
        return names_of(session.daemon.nodes())
    return {}


def examine(
    session: Session, host: HostOptions = _RUNNING_DAEMON, seconds: float | None = None, port: int | None = None
) -> Iterator[Finding]:
    """Yield the result of each check. Test packets are sent only with `seconds`."""
    state: Measured | None = None
    reason, is_denied = "", False
    try:
        state = observed(session.daemon, session.daemon.status(), session.socket)
    except TotemdClientError as error:
        reason, is_denied = str(error), isinstance(error.__context__, PermissionError)
    status, nodes = (state.status, state.nodes) if state else (None, ())
    config, node = host.config or DEFAULT_FILE, host.node
    if status and not host.config:
        config, node = status.configuration.file if status.configuration else config, str(status.nodeid)
    if (
        not state
        and not is_denied
        and (fault := cannot_start(session.socket, config, host.state_dir, host.keyfile, node))
    ):
        yield as_problem("start", fault)
    try:
        configuration = read_configuration(config, node, keyfile=host.keyfile)
    except (OperatorError, MachineError) as error:
        if (in_force := _in_force(session, config, node, host.keyfile) if state else None) is None:
            fault = missing_address(config, host.state_dir) or found("configuration.unreadable", error=str(error))
            yield from (as_problem("configuration", fault), *checks.check_clock(), *check_links(nodes))
            return
        yield found("configuration.stale", error=str(error))
        configuration = in_force
    links = list(each_link(configuration, status))
    if port and port > (most := PORT_MAX - link_port(0, last := links[-1][0])):
        text = f"--port {port} is too high: the test port for link {last} would exceed {PORT_MAX}"
        raise CommandError(f"{text}; the maximum is {most}", "usage")
    yield from checks.check_configuration(configuration)
    yield from checks.check_names(configuration)
    for number, on_link, _ in links:
        yield from named(configuration, number, checks.check_address(on_link))
    yield from checks.check_timeouts(configuration, status)
    yield from checks.check_quorum(configuration)
    yield from checks.check_key(configuration)
    yield from checks.check_disk(Path(host.state_dir or configuration.system.state_dir or DEFAULT_STATE_DIR))
    yield from checks.check_clock()
    yield from checks.check_daemon(configuration, status, reason)
    yield from _check_corosync_users()
    yield from check_files() if state is None else check_health(state)
    yield from check_links(nodes)
    for number, on_link, seen in links:
        yield from named(configuration, number, checks.check_ports(on_link, seen, refused=is_denied))
    if seconds is None:
        return
    for number, on_link, seen in links:
        where = f" on link {number}" if len(links) > 1 else ""
        session.progress(f"exchanging test packets with the other nodes{where}, for up to {seconds:g} s")
        yield from named(configuration, number, check_network(on_link, seen, port and link_port(port, number), seconds))


def _check_corosync_users() -> Iterator[Finding]:
    try:
        units = left_without_corosync()
    except MachineError as error:
        yield unknown("service", f"cannot determine which units need corosync.service: {error}", needs_root=True)
        return
    if units:
        yield found("service.corosync", units=", ".join(units))


def _in_force(session: Session, config: str, node: str | None, keyfile: str | None) -> Configuration | None:
    """Return the configuration that the daemon of a managed cluster uses, if it tells."""
    with suppress(TotemdClientError, OperatorError, MachineError):
        if text := session.daemon.config_show().text:
            return read_configuration(config, node or str(session.daemon.welcome.nodeid), keyfile=keyfile, text=text)
    return None


def check_files() -> Iterator[Finding]:
    """Ask totemd-files directly, if it has a socket on this host or has failed to start."""
    socket = Path(socket_path(None, TOTEMD_FILES))
    if not path_exists(socket) and read_start_error(socket.parent) is None:
        return
    try:
        with connect_store() as store:
            yield from check_store(with_usage(store, decode(StoreStatus, store.status())))
    except ProtocolError:
        yield unknown("files", "totemd-files replied in an unknown format")
    except TotemdClientError as error:
        yield as_problem("files", store_absence(str(socket), error))
