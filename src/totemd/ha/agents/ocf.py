"""The commands of ha-ocf@NAME.service, which runs the OCF resource agent that /agents/NAME.ocf describes.

/run/ha-ocf/NAME exists from before the agent's start until its stop is verified. It holds all that the stop needs,
because the definition may have changed by then, and the store may be down. Further
facts have files of their own:

.NAME.phase      see `Phase`
.NAME.debris     exists if the probe still failed after the last successful stop; empty unless the agent was blind
.NAME.mount      the real path of its `directory`, which the runner could not resolve on a hung disk
.NAME.failure    why the unit has failed
.NAME.unstopped  why the last stop was not believed
.NAME.version    the version of its definition at its last start on this host
"""

import fcntl
import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError
from totemd.files import MOUNTPOINT
from totemd.files.mount.mountpoint import is_mounted
from totemd.ha import definitions
from totemd.ha.agents.resource import TIME_MAX_S, VALIDATE, Resource, check_name, read, read_with_version
from totemd.ha.agents.verdicts import REFUSALS, Outstanding, Phase, Probed, Sight, StopAttempt, forecast
from totemd.ha.core.local import stalls
from totemd.ha.core.model.observation import (
    CLEAR,
    Ability,
    Observation,
    maybe_present,
    present,
    unable,
    unlikely,
)
from totemd.ha.core.model.templates import Precursors, instance_of
from totemd.ha.core.model.warning_kinds import MISSING
from totemd.ha.host_files import ServiceFiles, update
from totemd.ha.mounts import table
from totemd.host.clock import clock
from totemd.host.paths import find_paths, path_exists, path_is_file
from totemd.host.service_manager import notify_service_manager
from totemd.host.wakeup import Wakeup

RUN: Final = Path("/run/ha-ocf")
GLANCE_S: Final = 5.0
"""The timeout of the questions that precede a stop, which a hung monitor must not hold up."""
SETTLE_S: Final = 3.0
"""For how long a probe may still find a resource whose stop has succeeded."""

_RETRY_S: Final = 0.2


# The record in /run


def _recorded(name: str) -> Resource | None:
    with suppress(FileNotFoundError):
        resource = Resource(*json.loads((RUN / name).read_bytes()))
        return resource._replace(is_secret=path_exists(_note(name, "secret")))
    return None


def _record(resource: Resource, phase: Phase) -> None:
    update(_note(resource.name, "phase"), phase)
    # The previous release must be able to stop the resource, and reads exactly four fields.
    if resource.is_secret:
        update(_note(resource.name, "secret"), "yes")
    update(RUN / resource.name, json.dumps([resource.name, resource.agent, resource.values, resource.times_s]))


def _note(name: str, kind: str) -> Path:
    return RUN / f".{name}.{kind}"


def _phase(name: str) -> Phase:
    with suppress(FileNotFoundError):
        return Phase(_note(name, "phase").read_text())
    return Phase.RUNNING


def _is_debris(name: str, probed: Probed) -> bool:
    return probed is Probed.FAILED and path_exists(_note(name, "debris"))


def _forget(name: str) -> None:
    for kind in ("phase", "debris", "unstopped", "mount", "secret"):
        _note(name, kind).unlink(missing_ok=True)


@contextmanager
def _locked(name: str, flags: int = 0) -> Iterator[None]:
    """Agents expect one action at a time."""
    check_name(name)
    RUN.mkdir(0o700, exist_ok=True)
    with _note(name, "lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX | flags)
        yield


@contextmanager
def _noting_failure(name: str, kind: str) -> Iterator[None]:
    try:
        yield
    except OperatorError as error:
        update(_note(name, kind), str(error))
        raise


def last_failure(name: str) -> str:
    """Return why the unit has failed, or ""."""
    with suppress(FileNotFoundError):
        return _note(name, "failure").read_text()
    return ""


def started_version(name: str) -> int:
    """See `Driver.started_version`."""
    with suppress(FileNotFoundError, ValueError):
        return int(_note(name, "version").read_text())
    return 0


def remains(name: str) -> str:
    """Describe a resource whose stop has yet to be verified, or return ""."""
    if not path_is_file(RUN / name):
        return ""
    with suppress(FileNotFoundError):
        cause = _note(name, "unstopped").read_text()
        return f"the resource {name} may still be active (once you have ended it, run: rm {RUN / name}): {cause}"
    return f"the resource {name} is still active"


def mount_point(name: str) -> str:
    """Return where an active Filesystem resource has mounted its device, or ""."""
    resource = _recorded(name)
    if resource is None or resource.agent != "heartbeat:Filesystem":
        return ""
    with suppress(FileNotFoundError):
        return _note(name, "mount").read_text()
    return os.path.normpath(resource.values.get("directory", ""))


# What the agent needs


def _lacks_mount(resource: Resource) -> bool:
    if is_mounted():
        return False
    targets = [os.path.realpath(value) for value in resource.values.values() if value.startswith("/")]
    return any(f"{MOUNTPOINT}/" in f"{text}/" for text in (*resource.values.values(), *targets))


def _wait_for_mount(resource: Resource) -> None:
    """Outlast a restart of the mount."""
    deadline = time.monotonic() + definitions.STORE_WAIT_S
    while _lacks_mount(resource) and time.monotonic() < deadline:
        time.sleep(_RETRY_S)


def _sight(resource: Resource, limit_s: float = TIME_MAX_S) -> tuple[Sight, str]:
    """Return whether the agent has what it needs, and what it lacks."""
    if _lacks_mount(resource):
        return Sight(lacks_mount=True), f"{resource.name} needs {MOUNTPOINT}, which is not mounted"
    outcome = resource.validate(limit_s)
    if outcome.status:
        return Sight(validation=outcome.status), resource.describe_failure(VALIDATE, outcome)
    return Sight(), ""


def _outstanding(precursors: Precursors) -> Outstanding:
    directories = []
    anything = precursors.has_services
    subnets = list(precursors.addresses)
    for unit in precursors.units:
        earlier = _resource_of(unit)
        if unit.endswith(".mount"):
            directory = table.mount_point(unit)
            # Units also depend on the host's own mounts.
            if not os.path.ismount(directory):
                directories.append(directory)
        elif unit in precursors.disks:
            directories.append("/dev")
        elif earlier and earlier.agent == "heartbeat:Filesystem":
            directories.append(earlier.values.get("directory", ""))
        elif earlier and earlier.traits.adds_address:
            subnet = f"{earlier.values.get('ip')}/{earlier.values.get('cidr_netmask', '')}"
            subnets.append(subnet.removesuffix("/"))
        else:
            anything = True
    return Outstanding(tuple(directories), tuple(subnets), anything)


def _resource_of(unit: str) -> Resource | None:
    instance = instance_of(unit)
    if instance and instance.kind == "ocf":
        # That unit reports its own faults.
        with suppress(OperatorError):
            return read(instance.name)
    return None


# Observations


def look(name: str) -> Observation:
    """See `Driver.look`."""
    evidence = remains(name)
    if evidence and _phase(name) is Phase.SUSPECTED:
        return maybe_present(f"{name} may be active, because its probe fails")
    return present(evidence)


def observe(name: str, adopts: bool, precursors: Precursors) -> Observation:
    """See `Driver.probe`."""
    try:
        # The unit holds the lock for as long as it runs, but then there is a record.
        while not remains(name):
            with suppress(BlockingIOError), _locked(name, fcntl.LOCK_NB):
                if not remains(name):
                    return _probe(read(name), adopts, precursors)
            time.sleep(_RETRY_S)
    except definitions.StoreUnavailable:
        raise
    except definitions.Unsafe as error:
        # Before the service exists, nothing else tells where the resource runs.
        return unable(str(error), MISSING) if adopts else maybe_present(str(error))
    except OperatorError as error:
        return unable(str(error), MISSING)
    return look(name)


def _probe(resource: Resource, adopts: bool, precursors: Precursors) -> Observation:
    name = resource.name
    outcome = resource.call("monitor")
    probed = Probed.of(outcome.status)
    if probed.is_active:
        if adopts:
            _record(resource, Phase.RUNNING)
        return present(f"the resource {name} is active")
    if probed is Probed.STOPPED:
        _forget(name)
    failure = resource.describe_failure("probe", outcome)
    doubt = maybe_present(f"{name} may be active, because {failure}")
    is_suspected = _phase(name) is Phase.SUSPECTED
    if probed is Probed.SILENT or (probed is Probed.FAILED and is_suspected):
        return doubt
    sight, obstacle = _sight(resource)
    if sight.lacks_mount:
        return unable(obstacle)
    if probed is Probed.STOPPED and not sight.is_blind:
        return CLEAR
    outstanding = _outstanding(precursors)
    parameters = " ".join(resource.values.values())
    if probed is not Probed.FAILED:
        return forecast(probed, sight, obstacle or failure, outstanding, parameters)
    if _is_debris(name, probed):
        was_blind = bool(_note(name, "debris").read_text())
        # A copy would also need what only the service's earlier parts bring.
        awaits_precursor = sight.validation > 0 and outstanding.may_explain(obstacle, parameters)
        if not was_blind or awaits_precursor:
            return unlikely(failure, Ability.UNKNOWN)
        if sight.is_blind:
            return doubt
    if adopts:
        # One stop ends a hung copy, or clears what a crash has left, such as a pid file.
        _record(resource, Phase.SUSPECTED)
    return doubt


# Commands


def run(name: str, daemons: Callable[[], set[int]]) -> None:
    """Start and monitor a resource, and stop it at SIGTERM. `daemons` lists the unit's other processes.

    After a failure, the stop is left to the runner, which first stops the units that use the resource.
    """
    definitions.require_service("ocf", name)
    sigterm = Wakeup()
    signal.signal(signal.SIGTERM, lambda *_: sigterm.send())
    with _locked(name), _noting_failure(name, "failure"):
        _note(name, "failure").unlink(missing_ok=True)
        resource, version = read_with_version(name, definitions.STORE_WAIT_S)
        _wait_for_mount(resource)
        phase = _prepare(resource)
        if not sigterm.was_sent:
            update(_note(name, "version"), str(version))
            _record(resource, phase)
            _note_service(name, os.environ["TOTEMD_SERVICE"])
            if directory := resource.values.get("directory"):
                update(_note(name, "mount"), os.path.realpath(directory))
            if phase is not Phase.RUNNING:
                _start(resource, phase)
            if phase is Phase.REJECTED:
                _record(resource, Phase.STARTING)
            if phase is not Phase.STARTING and _rejects_what_works(resource):
                _record(resource.without_validation(), _phase(name))
            _monitor(resource, sigterm, daemons)
            _wait_for_mount(resource)
        _stop(name)


def _start(resource: Resource, phase: Phase) -> None:
    outcome = resource.call("start")
    if phase is Phase.STARTING and outcome.status in REFUSALS:
        _record(resource, Phase.REFUSED)
    resource.conclude("start", outcome)


def _rejects_what_works(resource: Resource) -> bool:
    """Return whether validate-all fails around a monitor that passes. It then cannot tell when the agent is blind."""
    if _lacks_mount(resource) or resource.validate().status <= 0:
        return False
    outcome = resource.call("monitor", resource.times_s["monitor-interval"])
    return Probed.of(outcome.status) is Probed.WORKING and resource.validate().status > 0


def _prepare(resource: Resource) -> Phase:
    """Stop what is left of an earlier run. Return the first phase, or raise OperatorError if no start may follow."""
    name = resource.name
    former = _recorded(name)
    if former and (former.agent, former.values) != (resource.agent, resource.values):
        _stop(name)
    outcome = resource.call("monitor")
    probed = Probed.of(outcome.status)
    if probed is Probed.WORKING:
        return Phase.RUNNING
    if probed is Probed.PROMOTED:
        _record(resource, Phase.RUNNING)
    sight, obstacle = _sight(resource)
    if sight.lacks_mount:
        raise OperatorError(obstacle)
    if probed not in (Probed.STOPPED, Probed.UNUSABLE):
        if not remains(name):
            _record(resource, Phase.SUSPECTED)
        _stop(name)
        outcome = resource.call("monitor")
        probed = Probed.of(outcome.status)
    if probed is not Probed.STOPPED and not _is_debris(name, probed):
        resource.log(outcome)
        raise OperatorError(resource.describe_failure("probe", outcome))
    if not sight.is_blind:
        return Phase.STARTING
    # A blind probe does not disprove what is on record.
    _stop(name)
    return Phase.REJECTED


def _monitor(resource: Resource, sigterm: Wakeup, daemons: Callable[[], set[int]]) -> None:
    """Return at SIGTERM. Raise OperatorError when the resource has failed."""
    interval_s = resource.times_s["monitor-interval"]
    files = ServiceFiles(os.environ["TOTEMD_SERVICE"])
    maintenance = files.frozen
    has_worked = False
    has_daemon = False
    while not sigterm.was_sent:
        if has_worked and path_exists(maintenance):
            notify_service_manager("STATUS=not monitored during maintenance")
        else:
            began = clock()
            processes = daemons()
            lacked_mount = _lacks_mount(resource)
            outcome = resource.call("monitor", interval_s)
            if Probed.of(outcome.status) is Probed.WORKING:
                has_worked = True
                has_daemon = resource.traits.is_daemon and not processes.isdisjoint(daemons())
                update(_note(resource.name, "phase"), Phase.CONTAINED if has_daemon else Phase.RUNNING)
                notify_service_manager("READY=1", f"STATUS={'degraded' if outcome.status else 'running'}")
            else:
                # Without the mount the failure proves nothing, and the stop that follows would get the host fenced.
                has_lost_daemon = has_daemon and not processes
                awaits_mount = (lacked_mount or _lacks_mount(resource)) and not has_lost_daemon
                is_excused = has_worked and (awaits_mount or path_exists(maintenance))
                is_held_up = _was_held_up(files, began) and not has_lost_daemon
                if not (is_excused or is_held_up):
                    resource.conclude("monitor", outcome)
        sigterm.wait(interval_s)


def _was_held_up(files: ServiceFiles, began: float) -> bool:
    with suppress(FileNotFoundError):
        return stalls.is_excused(began, float(files.held_up.read_text()))
    return False


def _note_service(name: str, service: str) -> None:
    """The notes' times give the order of the starts, so they must increase even if the clock was set back."""
    own = _note(name, "service")
    own.write_text(service)
    latest_ns = 0
    for note in find_paths(RUN, ".*.service"):
        with suppress(FileNotFoundError):
            latest_ns = max(latest_ns, note.stat().st_mtime_ns)
    os.utime(own, ns=(latest_ns + 1, latest_ns + 1))


def wait_for_users(name: str) -> None:
    """Let the service's later resources stop first. A kill ends all units at once, and systemd orders only jobs."""
    with suppress(FileNotFoundError):
        own = _note(name, "service")
        for other in find_paths(RUN, ".*.service"):
            is_later = other.stat().st_mtime_ns > own.stat().st_mtime_ns and other.read_text() == own.read_text()
            if is_later and (user := _recorded(other.stem[1:])):
                deadline = time.monotonic() + user.times_s["stop-timeout"]
                while remains(user.name) and time.monotonic() < deadline:
                    time.sleep(0.05)


def stop(name: str) -> None:
    """Stop a resource, if it may be active."""
    with _locked(name):
        _stop(name)


def _stop(name: str) -> None:
    """Raise OperatorError unless the resource is known to be gone."""
    resource = _recorded(name)
    if resource is None:
        return
    phase = _phase(name)
    if phase is Phase.CONTAINED:
        # The runner checks the cgroup, so validate-all would only delay the stop.
        resource = resource.without_validation()
    with _noting_failure(name, "unstopped"):
        attempt, doubt = _try_stop(resource)
        if not attempt.is_conclusive(phase, had_debris=path_exists(_note(name, "debris"))):
            raise OperatorError(doubt)
    (RUN / name).unlink(missing_ok=True)
    _forget(name)
    if attempt.leaves_debris:
        _note(name, "debris").write_text("blind" if attempt.sight_after.is_blind else "")
    elif phase is Phase.SUSPECTED and attempt.probed_after is not Probed.STOPPED:
        # A suspicion that outlasts its stop must not lead to the next.
        update(_note(name, "phase"), phase)


def _try_stop(resource: Resource) -> tuple[StopAttempt, str]:
    """Run the stop. Return the evidence, and what to say if that is not enough."""
    # An agent that needs longer gets its time at the next attempt.
    limit_s = TIME_MAX_S if path_exists(_note(resource.name, "unstopped")) else GLANCE_S
    sight_before, obstacle_before = _sight(resource, limit_s)
    probed_before = None
    if sight_before.is_blind:
        probed_before = Probed.of(resource.call("monitor", limit_s=limit_s).status)
    stopped = resource.call("stop")
    resource.log(stopped)
    has_succeeded = stopped.status == 0
    sight_after, obstacle_after = _sight(resource)
    deadline = time.monotonic() + SETTLE_S
    probe = resource.call("monitor")
    while has_succeeded and Probed.of(probe.status).is_active and time.monotonic() < deadline:
        time.sleep(_RETRY_S)
        sight_after, obstacle_after = _sight(resource)
        probe = resource.call("monitor")
    attempt = StopAttempt(sight_before, probed_before, has_succeeded, sight_after, Probed.of(probe.status))
    if not has_succeeded:
        return attempt, resource.describe_failure("stop", stopped)
    if attempt.probed_after.is_active:
        return attempt, "its agent still finds it after the stop"
    cause = obstacle_after or obstacle_before or resource.describe_failure("probe", probe)
    return attempt, f"its stop cannot be verified, because {cause}"
