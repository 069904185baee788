"""The subtrees of the shared files that totemd itself uses, and who may change them.

The store that admits a change applies these rules, on top of the permissions. The replicas do not, so replicas of
different releases cannot diverge.
"""

from enum import Enum, auto
from typing import Final

from totemd.record import record

SERVICES: Final = "/totemd-services"
OWNERS: Final = f"{SERVICES}/owners"
NODES: Final = f"{SERVICES}/nodes"
FENCE_DEVICES: Final = f"{SERVICES}/fence-devices"
FENCE_SECRETS: Final = "/totemd-fencing"
INQUIRIES: Final = "/totemd-inquiries"
GUESTS: Final = "/guests"
AGENTS: Final = "/agents"
APPROVALS: Final = f"{GUESTS}/.approved"
"""The digests of root's files in AGENTS and FENCE_SECRETS. Stores of 0.3.0 keep tokens out of GUESTS, but not those."""
ERASURES: Final = "/totemd-erasures"
FIREWALL: Final = "/totemd-firewall"
WEB: Final = "/totemd-web"
WEB_KEY: Final = "/private/totemd-web-authority.pem"
WEB_FEATURE: Final = "web_certificates"
"""The store's feature of signing certificates with WEB_KEY, and guarding it."""

SECRET_LABEL: Final = b"# The web authority of a totemd cluster. Not for API tokens.\n"
"""The only sign of a secret that a store of 0.4.0 knows. So totemd begins its own secrets with it."""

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
    Subtree(INQUIRIES, Writers.REVIEWED, "totemctl service"),
    Subtree(GUESTS, Writers.LOCAL, "totemctl files"),
    Subtree(AGENTS, Writers.LOCAL, "totemctl files"),
    Subtree(ERASURES, Writers.LOCAL, "totemctl files erase"),
    Subtree(FIREWALL, Writers.LOCAL, "totemctl firewall"),
    Subtree(WEB, Writers.LOCAL, "totemctl web enable"),
    Subtree(WEB_KEY, Writers.LOCAL, "totemctl web enable"),
)


def is_closed_to_tokens(path: str, *, or_below: bool = False) -> bool:
    """Return whether API tokens may not write at `path`. With `or_below`, the paths below it count too."""
    tops = (f"{row.path}/" for row in RESERVED if row.writers is not Writers.REVIEWED)
    return any(f"{path}/".startswith(top) or (or_below and top.startswith(f"{path}/")) for top in tops)


def reserved_for(writers: Writers) -> dict[tuple[str, ...], Subtree]:
    """Return the subtrees that have these writers, by the names in their paths."""
    return {tuple(row.path.split("/")[1:]): row for row in RESERVED if row.writers is writers}
