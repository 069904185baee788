"""The replicated services that run on the ring's total order, one module or package each.

The node's `ServiceRegistry` dispatches messages and membership changes to every service.

To add a service whose constructor matches `services.base.ServiceMaker`, list its class in `FURTHER_SERVICES`. A service
with more dependencies must be constructed explicitly by the node.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from totemd.services.base import ServiceMaker

FURTHER_SERVICES: Final[list["ServiceMaker"]] = []
