"""The replicated services that run on the ring's total order, one module or package each.

The node's `ServiceRegistry` dispatches messages and membership changes to every service.

The node constructs totemd's own services. `FURTHER_SERVICES` and `services.transfer` serve only programs that add their
own, as releases documented; tests/services/notes_service.py is such a service.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from totemd.services.base import ServiceMaker

FURTHER_SERVICES: Final[list["ServiceMaker"]] = []
