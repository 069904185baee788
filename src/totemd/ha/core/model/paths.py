"""Where the files of highly available services are, and which of them a backup leaves out."""

from typing import Final

from totemd.files import reserved
from totemd.ids import NodeId

ROOT: Final = reserved.SERVICES
DEFINITIONS: Final = reserved.DEFINITIONS
OWNERS: Final = reserved.OWNERS
NODES: Final = reserved.NODES
FENCE_DEVICES: Final = reserved.FENCE_DEVICES
POLICY: Final = f"{ROOT}/policy"
LOGS: Final = f"{NODES}/logs"
JOBS: Final = f"{NODES}/timers"
AMENDMENTS: Final = f"{NODES}/changes"
INQUIRIES: Final = reserved.INQUIRIES
"""Nothing writes here any more, but stored trees and backups may still have questions to the runners."""
GUESTS: Final = reserved.GUESTS
"""The definitions of containers and virtual machines."""


def is_runtime_state(path: str) -> bool:
    """Return whether the file `path` holds the runtime state of highly available services, rather than settings.

    Such files record where services run or can run. Restoring them from a backup could start a service on two nodes.
    So could a fence device whose node id now stands for another host.
    An old order to erase could destroy newer versions.
    """
    secrets = reserved.FENCE_SECRETS
    tops = OWNERS, NODES, INQUIRIES, FENCE_DEVICES, secrets, reserved.APPROVALS + secrets, reserved.ERASURES
    return f"{path}/".startswith(tuple(f"{top}/" for top in tops))


def is_transient(path: str) -> bool:
    """Return whether `path` belongs to an inquiry or a failure log, which backups leave out."""
    return f"{path}/".startswith((f"{INQUIRIES}/", f"{LOGS}/"))


def amendment_path(nodeid: NodeId, number: int) -> str:
    return f"{AMENDMENTS}/{nodeid}-{number}"
