"""The Python client library for totemd.

Use `open_client` with asyncio or trio, and `totemd.client.blocking` in scripts. For the shared files, use
`open_files_async` or `open_files` respectively, and for leader election `AsyncElection` or `Election`.

    import asyncio
    from totemd.client import open_client

    async def main() -> None:
        async with open_client() as client:
            print((await client.status()).quorate)

    asyncio.run(main())

The same code runs under trio with `trio.run(main)`.

This package exports every record type that appears in a reply or an event. Names are imported on first use, so scripts
that need only the blocking client do not pay for importing the async client.
"""

import sys
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from totemd.client._async import (
        Client,
        Group,
        Subscription,
        Tracker,
        open_client,
    )
    from totemd.client._cache.asynchronous import AsyncCache
    from totemd.client._cache.blocking import Cache
    from totemd.client._cache.subtree import Snapshot
    from totemd.client._election.api import AsyncElection, Election, LeaderWatch
    from totemd.client._election.candidate import Leadership
    from totemd.client._election.observer import Leader
    from totemd.client._files import Files, Watch, open_files
    from totemd.client._files_async import AsyncFiles, AsyncWatch, open_files_async
    from totemd.client._locks.acquisition import Lease
    from totemd.client._locks.asynchronous import AsyncLease
    from totemd.client._locks.blocking import Lock
    from totemd.client._update import FileUpdate
    from totemd.client.api_tokens import ApiToken
    from totemd.client.config_records import (
        ChangeOutcome,
        ChangeProgress,
        ConfigurationVersion,
        HistoryEntry,
        NodeReason,
    )
    from totemd.client.errors import (
        CannotConnect,
        ConnectionLost,
        CutOff,
        LeadershipLost,
        LockLost,
        NotApplied,
        NotCurrent,
        NotSent,
        ProtocolError,
        Refused,
        Rejected,
        TotemdClientError,
        TryAgain,
        Undecided,
    )
    from totemd.client.files import (
        ChangeState,
        FileChange,
        FileEntry,
        FileTree,
        HeldLock,
        LogEntry,
        OldVersion,
        VerifiedCopy,
    )
    from totemd.client.metrics import Metric
    from totemd.client.records import (
        Cause,
        ClientBacklog,
        ClusterVersion,
        ClusterWarning,
        CmapChanged,
        CmapValue,
        ConfigurationInForce,
        ConnectionUsage,
        DaemonRestarted,
        Delivered,
        DiskUsage,
        ExpectedVotes,
        FailureTimeout,
        FileFault,
        ForcedVotes,
        GroupChange,
        GroupInfo,
        GroupMember,
        Hearing,
        HistoryEvent,
        HostFacts,
        HostReport,
        KeptOut,
        LastChange,
        LinkMeasurement,
        Member,
        MemberDevice,
        MemberRecord,
        MembersChanged,
        Membership,
        NeighbourFault,
        Node,
        NodeLink,
        NodeState,
        PathEvidence,
        ProgramVersion,
        QuarantinedNode,
        QuorumLease,
        QuorumStatus,
        Refusal,
        Reloaded,
        RemovedNode,
        Shortage,
        SlowClient,
        Status,
        Synchronized,
        UnitFacts,
        Vitals,
        Votes,
        Welcome,
        Whispered,
        WitnessStatus,
    )
    from totemd.ids import RingId

__all__ = [
    "ApiToken",
    "AsyncCache",
    "AsyncElection",
    "AsyncFiles",
    "AsyncLease",
    "AsyncWatch",
    "Cache",
    "CannotConnect",
    "Cause",
    "ChangeOutcome",
    "ChangeProgress",
    "ChangeState",
    "Client",
    "ClientBacklog",
    "ClusterVersion",
    "ClusterWarning",
    "CmapChanged",
    "CmapValue",
    "ConfigurationInForce",
    "ConfigurationVersion",
    "ConnectionLost",
    "ConnectionUsage",
    "CutOff",
    "DaemonRestarted",
    "Delivered",
    "DiskUsage",
    "Election",
    "ExpectedVotes",
    "FailureTimeout",
    "FileChange",
    "FileEntry",
    "FileFault",
    "FileTree",
    "FileUpdate",
    "Files",
    "ForcedVotes",
    "Group",
    "GroupChange",
    "GroupInfo",
    "GroupMember",
    "Hearing",
    "HeldLock",
    "HistoryEntry",
    "HistoryEvent",
    "HostFacts",
    "HostReport",
    "KeptOut",
    "LastChange",
    "Leader",
    "LeaderWatch",
    "Leadership",
    "LeadershipLost",
    "Lease",
    "LinkMeasurement",
    "Lock",
    "LockLost",
    "LogEntry",
    "Member",
    "MemberDevice",
    "MemberRecord",
    "MembersChanged",
    "Membership",
    "Metric",
    "NeighbourFault",
    "Node",
    "NodeLink",
    "NodeReason",
    "NodeState",
    "NotApplied",
    "NotCurrent",
    "NotSent",
    "OldVersion",
    "PathEvidence",
    "ProgramVersion",
    "ProtocolError",
    "QuarantinedNode",
    "QuorumLease",
    "QuorumStatus",
    "Refusal",
    "Refused",
    "Rejected",
    "Reloaded",
    "RemovedNode",
    "RingId",
    "Shortage",
    "SlowClient",
    "Snapshot",
    "Status",
    "Subscription",
    "Synchronized",
    "TotemdClientError",
    "Tracker",
    "TryAgain",
    "Undecided",
    "UnitFacts",
    "VerifiedCopy",
    "Vitals",
    "Votes",
    "Watch",
    "Welcome",
    "Whispered",
    "WitnessStatus",
    "open_client",
    "open_files",
    "open_files_async",
]

# The submodules that are searched, in order, when one of this package's public names is first used.
_BLOCKING_MODULES = (
    "errors",
    "records",
    "config_records",
    "metrics",
    "api_tokens",
    "files",
    "_locks.acquisition",
    "_cache.subtree",
    "_files",
)
_ANYIO_MODULES = ("_async", "_files_async", "_election.api")


def __getattr__(name: str) -> object:
    if name in __all__:
        for module_name in (*_BLOCKING_MODULES, *_ANYIO_MODULES):
            if module_name == _ANYIO_MODULES[0]:
                _require_anyio(name)
            # The blocking client has a class of the same name.
            if (module_name, name) == ("_files", "Subscription"):
                continue
            module = import_module(f"{__name__}.{module_name}")
            if hasattr(module, name):
                return globals().setdefault(name, getattr(module, name))
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def _require_anyio(name: str) -> None:
    with suppress(ImportError):
        if sys.version_info >= (3, 15) and hasattr(import_module("anyio"), "NoEventLoopError"):
            return
    from totemd.older_python import unavailable

    raise unavailable(f"totemd.client.{name}", "Python 3.15 and anyio 4.12 or newer")


def __dir__() -> list[str]:
    """List the module's names, including those not yet imported, for `help` and completion."""
    return sorted({*globals(), *__all__})
