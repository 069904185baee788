"""Examines the instances of our unit templates, for what systemd cannot know about them."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import lru_cache, partial
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.agents import ocf, resource
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.observation import Observation
from totemd.ha.core.model.templates import Instance, Payload, Precursors, instance_of, payload_of
from totemd.ha.definitions import StoreUnavailable, Unsafe
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests import review as guests
from totemd.ha.runner.scope import Scope
from totemd.ha.storage import lvm
from totemd.ha.storage.drbd import resource as drbd
from totemd.ha.storage.drbd import settings as drbd_settings
from totemd.ha.storage.drbd.core import resources_of
from totemd.host.clock import clock
from totemd.host.shortage.threads import in_thread
from totemd.limits import SERVICES_MAX
from totemd.record import record


@record
class Driver:
    """The code for one template. Each function takes the name of an instance."""

    review: Callable[[str], object]
    """Raises OperatorError if a start would fail on this host, or Unsafe if it could do harm. Runs in a thread.

    For a guest, it returns the memory in MiB.
    """
    look: Callable[[str], Observation] | None = None
    """Observes the payload, whatever the unit's state. A stop has worked once it is absent. Must not block.

    A template with this needs ha-KIND-cleanup@.service, which ends such a payload.
    """
    probe: Callable[[str, bool, Precursors], Observation] | None = None
    """Observes a payload that the runner has not started, by slower means. Runs in a thread.

    With True, `look` must from then on show what was present. What the precursors may bring is no obstacle.
    Raises OSError or StoreUnavailable if it lacks the means to ask.
    """
    subject: Callable[[str], str] = str
    """For the id of a warning."""
    identity: Callable[[str], str] | None = None
    """Identifies a disk that all nodes must share. Runs in a thread."""
    review_s: float = 60.0
    """For how long the periodic audit reuses a review."""
    last_failure: Callable[[str], str] | None = None
    """Says why the unit has failed, or returns "". Must not block."""
    started_version: Callable[[str], int] | None = None
    """Returns the version of the shared file with which this host last began a start, or 0. Must not block."""


DRIVERS: Final[Mapping[str, Driver]] = {
    "lvm": Driver(lvm.review, lvm.look, identity=lvm.identity),
    "ocf": Driver(
        resource.read,
        ocf.look,
        ocf.observe,
        resource.path_of,
        review_s=1.0,
        last_failure=ocf.last_failure,
        started_version=ocf.started_version,
    ),
    **{
        kind: Driver(partial(guests.review, kind), subject=partial(definition.path_of, kind), review_s=1.0)
        for kind in guests.PARSERS
    },
    "drbd": Driver(drbd_settings.review, drbd.look, drbd.observe),
}


@record
class Fault:
    subject: str
    text: str
    is_unsafe: bool
    is_of_qemu: bool = False


def _instances(units: Iterable[str]) -> Iterator[tuple[str, Instance, Driver]]:
    for unit in units:
        if (instance := instance_of(unit)) and instance.kind in DRIVERS:
            yield unit, instance, DRIVERS[instance.kind]


def faults(units: Iterable[str], *, afresh: bool = True) -> Iterator[tuple[str, Fault]]:
    """Yield the instances that cannot start, with the reason. Blocks on the local store and on other programs."""
    for unit, instance, driver in _instances(units):
        try:
            result = _review(instance, clock() if afresh else clock() // driver.review_s)
        except StoreUnavailable:
            continue
        if isinstance(result, Fault):
            yield unit, result


def memory_mib(units: Iterable[str], *, is_started: bool = False) -> int | None:
    """Return the memory of these units' guests, or None if a definition is unusable now. Blocks on the local store."""
    total_mib = 0
    guest_units = (unit for unit in units if payload_of(unit) is Payload.GUEST)
    for _, instance, driver in _instances(guest_units):
        try:
            running_mib = guests.running_mib(*instance) if is_started else 0
            result = running_mib or _review(instance, clock() // driver.review_s)
        except StoreUnavailable:
            return None
        if isinstance(result, Fault):
            return None
        total_mib += result
    return total_mib


def reviewable_faults(scope: Scope, active: Collection[str]) -> list[Fault]:
    """Like `faults`, but leave out a volume group that is unreadable until the service has promoted DRBD here."""
    certain = []
    for unit, fault in faults(scope.members):
        unpromoted = resources_of(scope.started_before([unit]).difference(active))
        is_unreadable = unit.startswith("ha-lvm@") and bool(unpromoted)
        if fault.is_unsafe or not is_unreadable:
            certain.append(fault)
    return certain


@lru_cache(4 * SERVICES_MAX)
def _review(instance: Instance, _period: float) -> Fault | int:
    """Return why an instance cannot start, or else the memory that it asks for."""
    driver = DRIVERS[instance.kind]
    try:
        result = driver.review(instance.name)
    except StoreUnavailable:
        raise
    except OperatorError as error:
        return Fault(driver.subject(instance.name), str(error), isinstance(error, Unsafe), instance.kind == "qemu")
    return result if isinstance(result, int) else 0


def identities(units: Iterable[str]) -> tuple[str, ...]:
    """Return `Assessment.shared_disks`. Blocks, and raises OperatorError."""
    found = _instances(sorted(units))
    return tuple(f"{one.name} is {driver.identity(one.name)}" for _, one, driver in found if driver.identity)


def verifiable(units: Iterable[str]) -> list[str]:
    """Return the units for which `look` decides whether a stop has worked."""
    return [unit for unit, _, driver in _instances(units) if driver.look]


def look(units: Iterable[str]) -> dict[str, Observation]:
    """Observe the payloads of these units. Raises OSError."""
    return {unit: driver.look(instance.name) for unit, instance, driver in _instances(units) if driver.look}


def last_failure(unit: str) -> str:
    """Return why a unit has failed, if its driver knows. Raises OSError."""
    for _, instance, driver in _instances([unit]):
        if driver.last_failure:
            return driver.last_failure(instance.name)
    return ""


def started_versions(units: Iterable[str]) -> tuple[int, ...]:
    """Return `Workload.started_versions`. Raises OSError."""
    instances = _instances(sorted(units))
    return tuple(driver.started_version(instance.name) for _, instance, driver in instances if driver.started_version)


async def probe(
    scope: Scope, definition: Definition, active: Collection[str], *, adopts: bool
) -> dict[str, Observation]:
    """Observe the payloads by slower means. `active` has the units that are up. Raises OSError and StoreUnavailable."""
    observations = {}
    for unit, instance, driver in _instances(scope.members):
        if driver.probe is not None:
            absent = _precursors(scope, definition, unit, active)
            observations[unit] = await in_thread(driver.probe, instance.name, adopts, absent, abandon_on_cancel=True)
    return observations


def _precursors(scope: Scope, definition: Definition, unit: str, active: Collection[str]) -> Precursors:
    earlier = scope.started_before([unit]) | scope.reach([unit], lambda member: (*member.pulls, *member.after))
    absent = tuple(sorted(earlier - {unit, *active}))
    return Precursors(
        units=absent,
        disks=tuple(name for name in absent if name in scope.storage and payload_of(name) is not Payload.FOREIGN),
        addresses=() if definition.address_last else definition.resources.addresses,
        has_services=bool(definition.after),
    )
