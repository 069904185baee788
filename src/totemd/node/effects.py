"""The IO requests ("effects") that a node emits, such as writing a file.

The daemon or the simulator performs all requests, including the ring protocol's, in the order of emission.
"""

from totemd.config.model import Configuration, LoggingSettings, WitnessSettings
from totemd.ids import NodeId
from totemd.record import record
from totemd.totem.effects import RingEffect
from totemd.wire.witness import Request


@record
class SendNow:
    """Request to send a ready-made datagram immediately to `address`, or to all other nodes if that is None."""

    # Unlike ring packets, this datagram does not wait while a new ring sequence number is being written to disk.

    address: str | None
    data: bytes
    link: int = 0


@record
class PersistFile:
    """Request to write the file `name` in the state directory and report the result to `Node.file_stored`.

    The daemon may skip a write if a newer write of the same file is waiting. A skipped write is not reported.
    """

    name: str
    data: bytes
    ticket: int = 0


@record
class ReadConfiguration:
    """A request that the daemon reread corosync.conf and pass the result to `Node.configuration_read`."""


@record
class LookForKey:
    """Request to reread the knet encryption key from disk and pass the key to `Node.key_found`.

    A node makes this request when a peer uses an unknown key.
    """


@record
class UseNodelist:
    """Request to update the addresses that the daemon sends packets to, from the nodelist in `configuration`. That
    nodelist may differ from the one in the local corosync.conf.
    """

    configuration: Configuration


@record
class ReopenLogs:
    """A request that the daemon reopen its log file, which may have been rotated."""


@record
class ConfigureLogs:
    """A request that the daemon apply new logging settings."""

    settings: LoggingSettings


@record
class CheckConfiguration:
    """Request to check that a proposed corosync.conf (`text`) is valid on this host. The result goes to
    `Node.configuration_checked`, with the request id `ident`.
    """

    ident: bytes
    text: str


@record
class StoreChange:
    """Request to durably write one of the files that hold the cluster's replicated configuration. These writes are
    performed in order, and each result goes to `Node.change_stored`.
    """

    name: str
    data: bytes
    ident: bytes


@record
class WriteConfiguration:
    """Replace the configuration file with `text`, and the key file with `key_ring` if given."""

    text: str
    key_ring: bytes | None


@record
class SendToSidePort:
    """Request to send a diagnostic ping, or its reply, to another daemon's second UDP port (its "side port").

    Neither end uses the ring's port, so the packet can arrive even if a firewall blocks that port.
    """

    nodeid: NodeId
    port: int
    data: bytes


@record
class AskWitness:
    """Send `request` to the witness. Pass the reply to `Node.witness_answered`, or an error to `Node.witness_failed`.

    The request may be lost or delayed; the node repeats it when necessary.
    """

    settings: WitnessSettings
    request: Request


@record
class Exit:
    """Request to end the process with `status`, after all earlier IO requests have been performed."""

    status: int
    reason: str


type NodeEffect = (
    RingEffect
    | SendNow
    | SendToSidePort
    | PersistFile
    | ReadConfiguration
    | LookForKey
    | UseNodelist
    | ReopenLogs
    | ConfigureLogs
    | CheckConfiguration
    | StoreChange
    | WriteConfiguration
    | AskWitness
    | Exit
)
