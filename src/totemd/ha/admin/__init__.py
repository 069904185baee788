"""Administration of highly available services (add, start, stop, move ...) for totemctl and the HTTP API.

An operation only stores a request in the replicated file system. The totemd-services processes on the nodes carry it
out, and `Admin.wait` waits for them.

A rejected or failed operation raises Refused. Its error code is "not_found", "exists", "invalid", "failed" or
"timeout", or is passed on from totemd-files.
"""

from typing import TYPE_CHECKING

# At run time, `totemd._moved` finds these on first use. The health checks only read, and must start quickly.
if TYPE_CHECKING:
    from totemd.ha.admin.defining import Proposal as Proposal
    from totemd.ha.admin.operations import Admin as Admin
    from totemd.ha.admin.operations import Operation as Operation
    from totemd.ha.admin.requests import find_service as find_service
    from totemd.ha.admin.requests import summary as summary
