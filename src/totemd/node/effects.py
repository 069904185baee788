"""Effects: the IO requests that a node emits for the daemon or the simulator to perform. They form one ordered
stream with the ring's IO requests.
"""

from typing import TypeAlias

from totemd.config.model import Configuration, LoggingSettings
from totemd.record import record
from totemd.totem.effects import RingEffect


@record
class SendNow:
    """Request to send `data` unmodified to `address` (None: to all other nodes). Unlike a ring packet, it is sent
    even while the ring sequence number is being written to disk.
    """

    address: str | None
    data: bytes
    link: int = 0


@record
class PersistFile:
    """Write the file `name` in the state directory and report the result to `Node.file_stored`. Writes queued behind a
    running write of the same file may be coalesced; only the last one is reported."""

    name: str
    data: bytes
    ticket: int = 0


@record
class ReadConfiguration:
    """Read the configuration file again and hand it to `Node.configuration_read`."""


@record
class LookForKey:
    """Reread the key from disk and pass it to `Node.key_found`, because other nodes use an unknown key."""


@record
class UseNodelist:
    """Request to send packets to the nodes of `configuration` from now on. They may differ from the nodelist in the
    local corosync.conf.
    """

    configuration: Configuration


@record
class ReopenLogs:
    """Reopen the log file, which may have been rotated."""


@record
class ConfigureLogs:
    """Apply new logging settings."""

    settings: LoggingSettings


@record
class CheckConfiguration:
    """Parse `text` as this node's configuration file and pass the result to `Node.configuration_checked`, together with
    `ident`, the id of this request."""

    ident: bytes
    text: str


@record
class StoreChange:
    """Durably write the replicated configuration's state file `name`, after all earlier such writes, and report the
    result to `Node.change_stored`."""

    name: str
    data: bytes
    ident: bytes


@record
class WriteConfiguration:
    """Replace the configuration file with `text`, and the key file with `key_ring` if given."""

    text: str
    key_ring: bytes | None


@record
class Exit:
    """Request to end the process with `status`, after all earlier IO requests have been performed."""

    status: int
    reason: str


NodeEffect: TypeAlias = (
    RingEffect
    | SendNow
    | PersistFile
    | ReadConfiguration
    | LookForKey
    | UseNodelist
    | ReopenLogs
    | ConfigureLogs
    | CheckConfiguration
    | StoreChange
    | WriteConfiguration
    | Exit
)
