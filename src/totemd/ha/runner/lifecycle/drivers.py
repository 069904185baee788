"""Examines the instances of our unit templates, for what systemd cannot know about them."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache, partial
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.agents import ocf
from totemd.ha.core.templates import Instance, instance_of
from totemd.ha.definitions import StoreUnavailable, Unsafe
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests import review as guests
from totemd.ha.storage import lvm
from totemd.ha.storage.drbd import resource as drbd
from totemd.ha.storage.drbd import settings as drbd_settings
from totemd.host.clock import clock
from totemd.host.shortage.threads import in_thread
from totemd.limits import SERVICES_MAX
from totemd.record import record


@record
class Driver:
    """The code for one template. Each function takes the name of an instance."""

    review: Callable[[str], object]
    """Raises OperatorError if a start would fail on this host, or Unsafe if it could do harm. Runs in a thread."""
    remains: Callable[[str], str] | None = None
    """Describes a payload that is still active, whatever the unit's state, or returns "". Must not block.

    A template with this needs ha-KIND-cleanup@.service, which ends such a payload.
    """
    probe: Callable[[str, bool], bool] | None = None
    """Finds a payload that `remains` does not know; with True, it does from then on. Runs in a thread."""
    subject: Callable[[str], str] = str
    """For the id of a warning."""
    identity: Callable[[str], str] | None = None
    """Identifies a disk that all nodes must share. Runs in a thread."""
    review_s: float = 60.0
    """For how long the periodic audit reuses a review."""


DRIVERS: Final[Mapping[str, Driver]] = {
    "lvm": Driver(lvm.review, lvm.remains, identity=lvm.identity),
    "ocf": Driver(ocf.read, ocf.remains, ocf.probe, ocf.path_of, review_s=1.0),
    **{
        kind: Driver(partial(guests.review, kind), subject=partial(definition.path_of, kind), review_s=1.0)
        for kind in guests.PARSERS
    },
    "drbd": Driver(drbd_settings.review, drbd.remains, drbd.probe),
}


@record
class Fault:
    subject: str
    text: str
    is_unsafe: bool


def _instances(units: Iterable[str]) -> Iterator[tuple[str, Instance, Driver]]:
    for unit in units:
        if (instance := instance_of(unit)) and instance.kind in DRIVERS:
            yield unit, instance, DRIVERS[instance.kind]


def faults(units: Iterable[str], *, afresh: bool = True) -> Iterator[tuple[str, Fault]]:
    """Yield the instances that cannot start, with the reason. Blocks on the local store and on other programs."""
    for unit, instance, driver in _instances(units):
        try:
            if fault := _review(instance, clock() if afresh else clock() // driver.review_s):
                yield unit, fault
        except StoreUnavailable:
            continue


@lru_cache(4 * SERVICES_MAX)
def _review(instance: Instance, _period: float) -> Fault | None:
    driver = DRIVERS[instance.kind]
    try:
        driver.review(instance.name)
    except StoreUnavailable:
        raise
    except OperatorError as error:
        return Fault(driver.subject(instance.name), str(error), isinstance(error, Unsafe))
    return None


def identities(units: Iterable[str]) -> tuple[str, ...]:
    """Return `Assessment.shared_disks`. Blocks, and raises OperatorError."""
    found = _instances(sorted(units))
    return tuple(f"{one.name} is {driver.identity(one.name)}" for _, one, driver in found if driver.identity)


def verifiable(units: Iterable[str]) -> list[str]:
    """Return the units for which `remains` decides whether a stop has worked."""
    return [unit for unit, _, driver in _instances(units) if driver.remains]


def remains(units: Iterable[str]) -> dict[str, str]:
    """Describe the active payloads of these units. Raises OSError."""
    found = ((unit, driver.remains(instance.name)) for unit, instance, driver in _instances(units) if driver.remains)
    return {unit: text for unit, text in found if text}


async def probe(units: Iterable[str], *, adopts: bool) -> list[str]:
    """Return the units whose payload someone else has started. Raises OSError, StoreUnavailable and Unsafe."""
    return [
        unit
        for unit, instance, driver in _instances(units)
        if driver.probe is not None and await in_thread(driver.probe, instance.name, adopts, abandon_on_cancel=True)
    ]
