"""The operations that show any node's host: its load, and the log of a unit."""

from typing import Annotated, Final

from totemd.admin.configuration.versions import sees_secrets
from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Field, NodeName, operation
from totemd.admin.session import Session, find_node
from totemd.client.records import HostFacts
from totemd.diagnosis.health.host_reports import current_hosts
from totemd.diagnosis.names import names_of, node_label
from totemd.documents import InvalidDocument, decode
from totemd.errors import printable
from totemd.ha.admin.access import Access
from totemd.ha.admin.inquiry import ask_for_log
from totemd.ha.core.model.inquiries import LogAnswer, LogInquiry
from totemd.ha.logs import bounded
from totemd.ids import NodeId
from totemd.limits import UNIT_LOG_LINES, UNIT_LOG_LINES_MAX
from totemd.record import record
from totemd.redaction import masked_log
from totemd.services.questions.topics import Failure

WAIT_S: Final = 3.0


@record
class NodeHost:
    """One node's host. `host` is None if the node is absent, silent, or runs corosync."""

    nodeid: NodeId
    name: str
    host: HostFacts | None

    def __str__(self) -> str:
        host, label = self.host, printable(self.name) or f"node {self.nodeid}"
        if host is None:
            return f"{label}: no report"
        free = "?" if host.memory_available_bytes is None else _gib(host.memory_available_bytes)
        lines = [
            f"{label}: {host.cpu_percent:.0f} % of {host.cpus} CPUs in use",
            f"  memory: {free} of {_gib(host.memory_bytes)} GiB available",
            *(
                f"  {printable(one.path)}: {_gib(one.free_bytes)} of {_gib(one.total_bytes)} GiB free"
                for one in host.disks
            ),
        ]
        return "\n".join(lines)


def _gib(size_bytes: int) -> str:
    return f"{size_bytes / 2**30:.2f}"


@record
class Hosts:
    """The hosts of all nodes."""

    hosts: tuple[NodeHost, ...]

    def __str__(self) -> str:
        return "\n".join(map(str, self.hosts))


@operation(Declaration("Hosts", "node usage", route="GET /hosts", right="status"))
def list_hosts(session: Session) -> Hosts:
    """Show each node's use of CPU, memory and disks."""
    found = {each.nodeid: each.host for each in current_hosts(session.daemon, WAIT_S) if each.silent_s is None}
    return Hosts(tuple(NodeHost(node.nodeid, node.name, found.get(node.nodeid)) for node in session.daemon.nodes()))


@record
class UnitLog:
    """The last lines that a unit has logged on a node since its host booted."""

    nodeid: NodeId
    unit: str
    lines: tuple[str, ...]

    def __str__(self) -> str:
        return "\n".join(self.lines) or f"The journal of node {self.nodeid} gave no lines for {self.unit}."


@operation(Declaration("Unit log", "node log NODE UNIT", route="GET /nodes/{nodeid}/log", right="unit_log"))
def read_unit_log(
    session: Session,
    node: NodeName,
    unit: Annotated[str, Field("Unit", 1, 255)],
    lines: Annotated[int, Field("Lines", 1, UNIT_LOG_LINES_MAX)] = UNIT_LOG_LINES,
) -> UnitLog:
    """Show the last log lines of a unit on any node. The unit must belong to a service or to totemd."""
    found = find_node(session.daemon.nodes(), node)
    inquiry = LogInquiry(found.nodeid, unit, lines)
    try:
        inquiry.validate()
    except InvalidDocument as error:
        raise CommandError(str(error), "usage") from None
    label = node_label(found.nodeid, names_of([found]))
    there = f"run `journalctl -u {unit}` there"
    if all(member.nodeid != found.nodeid for member in session.daemon.status().members):
        raise CommandError(f"{label} is not in the ring: {there}", "not_exist")
    reply = ask_for_log(Access(session.daemon, session.store), inquiry)
    if reply.failure:
        why = "its totemd-services does not start" if reply.failure == Failure.UNATTENDED else reply.text
        raise CommandError(f"{label} did not answer, because {why}: {there}", "timeout")
    try:
        answer = decode(LogAnswer, reply.data)
    except InvalidDocument as error:
        raise CommandError(f"the answer of {label} is invalid ({error}): {there}", "failed") from None
    if answer.refusal:
        raise CommandError(printable(answer.refusal), "not_exist")
    shown = answer.lines if sees_secrets(session) else masked_log(answer.lines)
    return UnitLog(found.nodeid, unit, bounded(shown, lines))
