"""Effects that a node asks its driver to perform. They form one ordered stream with the ring's effects."""

from typing import TypeAlias

from totemd.config.model import Configuration, LoggingSettings
from totemd.record import record
from totemd.totem.effects import RingEffect


@record
class SendNow:
    """Send `data` unmodified to the node at `address` (None: to all other nodes). The data does not depend on the ring
    number, so it is sent even while other effects wait for the disk."""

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
    """Send packets to the nodes of `configuration` from now on. They may differ from those in the file."""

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
    """Perform the effects before this one, then end the process with `status`."""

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
