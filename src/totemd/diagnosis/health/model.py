"""The inputs and results of health checks."""

from enum import StrEnum

from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.explanation import Explanation
from totemd.ids import NodeId
from totemd.record import record


class Outcome(StrEnum):
    """The result of a check. UNKNOWN means that the check applies, but its input could not be measured."""

    PASSED = "passed"
    FAILED = "failed"
    NOT_APPLICABLE = "not_applicable"
    UNKNOWN = "unknown"


class Severity(StrEnum):
    """The effect of a failed check: CRITICAL if clients are not served, WARNING if service is degraded or at risk."""

    CRITICAL = "critical"
    WARNING = "warning"


@record
class Observation:
    """The outcome of a probe or check, with the measurement that supports it."""

    outcome: Outcome
    evidence: str
    advice: str = ""
    nodes: tuple[NodeId, ...] = ()
    explanation: Explanation | None = None
    """The diagnosis of the cause, if more than the symptom is known."""


@record
class ReplicaStatus:
    """One replica of the shared files, as the local store sees it."""

    nodeid: NodeId
    here: bool
    damaged: bool = False


@record
class StoreStatus:
    """The fields of the reply to `files_status` that the checks read."""

    writable: bool
    reason: str
    text: str
    behind: bool
    version: int
    committed: int
    copies: tuple[ReplicaStatus, ...]
    disk_error: str
    disk_write_s: float | None = None


@record
class Measured:
    """The state of the cluster as measured on one node at the wall-clock time `time`."""

    time: float
    status: Status
    nodes: tuple[Node, ...]
    events: tuple[HistoryEvent, ...]
    delivery: Observation
    """Whether the ring delivers messages."""
    store_reply: Observation
    """Whether the local store answers."""
    store: StoreStatus | None = None
    commit: Observation | None = None
    """Whether writes are committed. None unless the store accepts writes."""


@record
class Result:
    """One result of a check. A check that fails for several subjects has a result for each."""

    id: str
    severity: Severity
    manual: str
    observation: Observation

    @property
    def subject(self) -> str:
        """The affected nodes, such as "node:2,3", or "cluster"."""
        nodes = self.observation.nodes
        return f"node:{','.join(map(str, sorted(nodes)))}" if nodes else "cluster"
