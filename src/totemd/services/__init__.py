"""The replicated services that run on the ring's total order, one module or package each.

Every service is registered in the node's `ServiceRegistry`, which dispatches messages and membership changes to it. The
node constructs the services that depend on other parts of it. To add a service that needs only its host
(`services.base.ServiceMaker`), list its class in `FURTHER_SERVICES`.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from totemd.services.base import ServiceMaker

FURTHER_SERVICES: Final[list["ServiceMaker"]] = []
