"""Administration of highly available services (add, start, stop, move ...) for totemctl and the HTTP API.

An operation only stores a request in the replicated file system. The totemd-services processes on the nodes carry it
out, and `Admin.wait` waits for them.

A rejected or failed operation raises Refused. Its error code is "not_found", "exists", "invalid", "failed" or
"timeout", or is passed on from totemd-files.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from totemd.ha.admin.defining import Proposal as Proposal
    from totemd.ha.admin.operations import Admin as Admin
    from totemd.ha.admin.operations import Operation as Operation
    from totemd.ha.admin.requests import find_service as find_service
    from totemd.ha.admin.requests import summary as summary
else:
    _HOMES = {
        "Proposal": "defining",
        "Admin": "operations",
        "Operation": "operations",
        "find_service": "requests",
        "summary": "requests",
    }

    def __getattr__(name):
        # The health checks only read, and must start quickly.
        if name not in _HOMES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_HOMES[name]}"), name)
