"""The replicated services that run on the ring's total order, one module or package each.

The node creates corosync's services itself, because they depend on each other. Any further service is a class that
needs only its host (`services.base.ServiceMaker`) and is registered in `FURTHER_SERVICES`.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from totemd.services.base import ServiceMaker

FURTHER_SERVICES: Final[list["ServiceMaker"]] = []
