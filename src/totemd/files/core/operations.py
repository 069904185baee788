"""What can be done with the files, as records. What several steps do is done together or not at all."""

from typing import Final, TypeAlias

from totemd.files.core.rights import ROOT_CALLER, Caller
from totemd.files.core.steps import Step
from totemd.limits import FILES_STEPS_MAX
from totemd.record import record

STEPS_MAX: Final = FILES_STEPS_MAX
"""Of one change."""

OPERATION_BYTES_MAX: Final = 32 * 1024 * 1024

GROUPS_MAX: Final = 1000
"""That a user may be in."""

TEXT_MAX: Final = 4096
"""Characters of a path, or a link's aim."""

NAME_MAX: Final = 64
"""Characters of a user's or group's name."""

NUMBER_MAX: Final = 2**63 - 1

COPY_BYTES: Final = 16
"""Of a copy's identity."""


@record
class Change:
    """Steps that are made together, by a user and their groups."""

    steps: tuple[Step, ...]
    caller: Caller = ROOT_CALLER


@record
class Acquire:
    """Want a lock: `session` is who, in its store's life; `waits`: until it is free."""

    name: str
    session: int
    lease_ms: int
    waits: bool = False


@record
class Renew:
    """Keep a lock for its lease again."""

    name: str
    token: int


@record
class Release:
    """Give a lock back."""

    name: str
    token: int


@record
class Withdraw:
    """A session waits for the lock no more."""

    session: int
    name: str = ""
    """Empty: for any."""


@record
class Expire:
    """A lock's lease has passed since it was renewed so often."""

    name: str
    token: int
    renewals: int


@record
class Admit:
    """A copy counts from now on. `since` is the state's `copies_since`, as the sender knows it: of two that change the
    copies at once only one does."""

    copy: bytes
    nodeid: int
    name: str
    since: int


@record
class Dismiss:
    """A copy does not count any more. `since` as with Admit; a replica fills it in."""

    copy: bytes
    since: int = 0


@record
class SetLimits:
    """What all files together may be."""

    file_bytes: int
    total_bytes: int
    entries: int


Operation: TypeAlias = Change | Acquire | Renew | Release | Withdraw | Expire | Admit | Dismiss | SetLimits
