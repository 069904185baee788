"""The subtrees of the shared files that totemd itself uses, who may change them, and the room that they have.

The store that admits a change applies RESERVED, on top of the permissions. The replicas do not, so replicas of
different releases cannot diverge. They do apply ROOMS: a change there needs new rules (core/rules.py).
"""

from enum import Enum, auto
from typing import Final

from totemd.record import record

SERVICES: Final = "/totemd-services"
DEFINITIONS: Final = f"{SERVICES}/definitions"
OWNERS: Final = f"{SERVICES}/owners"
NODES: Final = f"{SERVICES}/nodes"
FENCE_DEVICES: Final = f"{SERVICES}/fence-devices"
SERVICES_FLAG: Final = "services-defined"
"""No shared file: it is in the store's runtime directory while a service is defined."""
FENCE_SECRETS: Final = "/totemd-fencing"
INQUIRIES: Final = "/totemd-inquiries"
GUESTS: Final = "/guests"
AGENTS: Final = "/agents"
APPROVALS: Final = f"{GUESTS}/.approved"
"""The digests of root's files in AGENTS and FENCE_SECRETS."""
CLAIMS: Final = f"{GUESTS}/.claims"
RUNS: Final = f"{GUESTS}/*.{{run,note}}"
"""Stands for the files directly in GUESTS for which `is_run_record` holds."""
ERASURES: Final = "/totemd-erasures"
FIREWALL: Final = "/totemd-firewall"
QUOTAS: Final = "/totemd-quotas"
WEB: Final = "/totemd-web"
WEB_KEY: Final = "/private/totemd-web-authority.pem"
WEB_FEATURE: Final = "web_certificates"
"""Listed in the store's hello. Release 0.6 reads this; it goes with the next release."""

SECRET_LABEL: Final = b"# The web authority of a totemd cluster. Not for API tokens.\n"
"""A file that begins with this line is secret, even without the attribute."""
TOKEN_AUTHOR: Final = "token "
"""The stored author of an API token's change begins with this. Runners of all releases rely on it."""

# The roles that a client can declare in its hello. They prevent accidents, and are no credentials.
RUNNER_ROLE: Final = "runner"
MOUNT_ROLE: Final = "mount"


class Writers(Enum):
    """Who may change a reserved subtree."""

    LOCAL = auto()
    """Users on a node. An admin token is root in the shared files, but must not become root on the hosts."""
    RUNNERS = auto()
    """Root with RUNNER_ROLE. For others, `Hooks.admit` allows only the exceptions that service operations need."""
    REVIEWED = auto()
    """Anyone whose change `Hooks.admit` accepts."""


@record
class Subtree:
    """A row of RESERVED. `command` is the way to change it."""

    path: str
    writers: Writers
    command: str


RESERVED: Final = (
    Subtree(SERVICES, Writers.REVIEWED, "totemctl service"),
    Subtree(OWNERS, Writers.RUNNERS, "totemctl service"),
    Subtree(NODES, Writers.RUNNERS, "totemctl service"),
    Subtree(FENCE_DEVICES, Writers.LOCAL, "totemctl fence"),
    Subtree(FENCE_SECRETS, Writers.LOCAL, "totemctl fence"),
    Subtree(GUESTS, Writers.LOCAL, "totemctl files"),
    Subtree(AGENTS, Writers.LOCAL, "totemctl files"),
    Subtree(ERASURES, Writers.LOCAL, "totemctl files erase"),
    Subtree(FIREWALL, Writers.LOCAL, "totemctl firewall"),
    Subtree(WEB, Writers.LOCAL, "totemctl web enable"),
    Subtree(WEB_KEY, Writers.LOCAL, "totemctl web enable"),
)


@record
class Room:
    """The space that the cluster's own records at and below `path` can take even if the shared files are full."""

    path: str
    bytes: int
    entries: int


_MIB: Final = 1024 * 1024

ROOMS: Final = (
    Room(SERVICES, 16 * _MIB, 4096),
    Room(f"{SERVICES}/policy", _MIB, 1),
    Room(DEFINITIONS, 96 * _MIB, 2048),
    Room(OWNERS, 32 * _MIB, 2048),
    Room(NODES, 64 * _MIB, 4096),
    Room(f"{NODES}/logs", 16 * _MIB, 4096),
    Room(FENCE_DEVICES, 4 * _MIB, 256),
    Room(FENCE_SECRETS, 4 * _MIB, 256),
    Room(GUESTS, 64 * _MIB, 4096),
    # What runners write has its own rooms, because root can put anything beside the definitions.
    Room(RUNS, 72 * _MIB, 4096),
    Room(CLAIMS, _MIB, 1),
    Room(APPROVALS, _MIB, 4096),
    Room(AGENTS, 64 * _MIB, 4096),
    Room(ERASURES, _MIB, 256),
    Room(FIREWALL, 8 * _MIB, 256),
    Room(WEB, 4 * _MIB, 4096),
    Room(WEB_KEY, _MIB, 1),
    Room(QUOTAS, _MIB, 1),
)
"""A room directly inside another follows it, and does not count for it. tests/files/core/test_files_space.py has the
arithmetic.
"""

RUN_RECORD_BYTES: Final = {".run": 64, ".note": 68 * 1024}
"""The largest size of each record of a guest's run, by its suffix. A note can name all images of a definition."""


def is_run_record(name: str, size: int) -> bool:
    """Return whether a file of this name and size counts for RUNS if it lies directly in GUESTS."""
    return size <= RUN_RECORD_BYTES.get(name[name.rfind(".") :], -1)


_CLOSED: Final = tuple(f"{top}/" for top in (DEFINITIONS, GUESTS, AGENTS))


def is_closed(path: str) -> bool:
    """Return whether a file at `path` may hold passwords, so that its mode cannot open it to other users ([FIL-48])."""
    return path.startswith(_CLOSED)


def is_closed_to_tokens(path: str, *, or_below: bool = False) -> bool:
    """Return whether API tokens may not write at `path`. With `or_below`, the paths below it count too."""
    tops = (f"{row.path}/" for row in RESERVED if row.writers is not Writers.REVIEWED)
    return any(f"{path}/".startswith(top) or (or_below and top.startswith(f"{path}/")) for top in tops)


def is_closed_to_the_mount(path: str) -> bool:
    """Return whether the store refuses any content that the mount writes to the file at `path`."""
    return path == QUOTAS or any(row.writers is Writers.RUNNERS and path.startswith(f"{row.path}/") for row in RESERVED)


def reserved_for(writers: Writers) -> dict[tuple[str, ...], Subtree]:
    """Return the subtrees that have these writers, by the names in their paths."""
    return {tuple(row.path.split("/")[1:]): row for row in RESERVED if row.writers is writers}
