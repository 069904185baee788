"""Works out which systemd units belong to each service: the listed ones, and all that they bring with them.

docs/service-units.md states the rules. This module does no IO of its own.
"""

from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from enum import IntEnum

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.templates import Payload
from totemd.ha.runner.units import Unit, is_manageable, template_of
from totemd.record import record, replace

type Describe = Callable[[str], Awaitable[Unit]]


class Role(IntEnum):
    """What the end of a unit means for its service."""

    ON_DEMAND = 0
    """Nothing: a timer, socket or path starts the unit when it is needed."""
    OPTIONAL = 1
    """The unit may fail to start or exit, but a crash after it has worked fails the service."""
    NEEDED = 2
    """The unit may exit, but not fail."""
    WORKER = 3
    """The unit must stay active."""


@record
class Member:
    """A unit that belongs to a service. A template stands for the instances that a socket starts."""

    unit: Unit
    origin: str
    role: Role = Role.ON_DEMAND


@record
class Request:
    """A service whose units are to be found."""

    name: str
    resources: Resources
    guarded: Collection[str] = ()
    """The units that have the service's drop-in now."""
    started: Collection[str] = ()
    """The units that have belonged to the service since it became active on this host."""
    is_ending: bool = False
    """Whether it is stopping, or has lost the definition under which it has started. It then keeps those units."""


class Scope:
    """The units of one service on this host."""

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}
        self.listed: list[str] = []
        """The real names of the units in the definition."""
        self.start_order: list[str] = []
        """The units that the runner starts. systemd pulls in the rest."""
        self.also_guarded: dict[str, Unit] = {}
        """Templates whose every instance would be a member, and other units that require a member's mount."""
        self.conflicts: list[str] = []
        """Units that this service cannot do without, but that another one has, as error messages."""
        self.problems: list[str] = []
        self.lacks_guard = False
        """Whether one of `problems` is that a boot could start a unit."""
        self.caveats: list[Condition] = []
        self.has_former_members = False
        self.awaited: dict[str, str] = {}
        """The units that it has on other hosts, but that an ending service keeps here, each with that service."""
        self.ties: set[str] = set()
        """The unlisted units that the search has met. It matters whether another service has them."""
        self.storage: set[str] = set()
        """The mounts and devices, and the units that they stand on."""
        self.bindings: dict[str, list[str]] = {}
        """The mounts without which each unit must not run."""

    @property
    def managed(self) -> tuple[ManagedUnit, ...]:
        """The members, for reports."""
        return tuple(
            ManagedUnit(
                name,
                member.origin,
                member.unit.shares_storage,
                missing=not member.unit.loaded,
                escapes=bool(member.unit.handover),
                needs_stop_command=member.unit.needs_stop_command
                and not (member.unit.hands_to_engine or self._only_follows(member.unit)),
                outside_work=member.unit.handover or "",
            )
            for name, member in self.members.items()
        )

    def _only_follows(self, unit: Unit) -> bool:
        """Return whether a unit merely accompanies a daemon, as a package's helper that announces it to the host does.

        It starts after the daemon and stops with it, and no member waits for it. So the service works without it.
        """
        daemons = {
            name for name, member in self.members.items() if name.endswith(".service") and not member.unit.is_wrapper
        }
        if unit.name in self.listed or not daemons.intersection(unit.part_of, unit.after):
            return False
        return not any(unit.name in (*member.unit.after, *member.unit.requires) for member in self.members.values())

    def ends_by_itself(self, name: str) -> bool:
        """Return whether a member is a command that the runner starts, and that leaves nothing running."""
        unit = self.members[name].unit
        leads_on = any(other in self.members and not other.endswith(".mount") for other in unit.pulls)
        return unit.is_task and name in self.listed and name in self.start_order and not leads_on

    def jobs(self) -> dict[str, list[str]]:
        """Return the members that a timer, path or socket starts, each with its timers."""
        jobs: dict[str, list[str]] = {}
        for name, member in sorted(self.members.items()):
            for job in member.unit.triggers:
                started = self.members.get(job)
                if started is None or started.unit.kind not in ("service", "target") or started.unit.is_template:
                    continue
                if member.unit.kind == "timer":
                    jobs.setdefault(job, []).append(name)
                # The end of any other member is a failure of the service.
                elif started.role is Role.ON_DEMAND:
                    jobs.setdefault(job, [])
        return jobs

    def steps(self, job: str) -> list[str]:
        """Return the programs and targets that this job pulls in, and that nothing but timers and jobs starts."""
        listeners = (member.unit for member in self.members.values() if member.unit.kind != "timer")
        triggered = {name for unit in listeners for name in unit.triggers}
        others = {name for name, member in self.members.items() if member.role or name in triggered} - {job}
        own = self.reach([job], _pulled) - self.reach(others, _pulled) - {job}
        return sorted(name for name in own if name.endswith((".service", ".target")))

    def passing_instances(self) -> set[str]:
        """Return the members that have only their template's guard, because no unit file leads to their start.

        A connection or a command has started them. Their names are unbounded, and each new guard costs a reload.
        """
        guarded = {*self.members, *self.also_guarded}
        lasting = [job for job, timers in self.jobs().items() if timers]
        for name, member in self.members.items():
            unit = member.unit
            has_template = not unit.is_template and template_of(name) in guarded
            is_started_by_host = unit.enabled or any(other not in self.members for other in unit.pulled_by)
            if not has_template or member.role or is_started_by_host:
                lasting.append(name)
        return self.members.keys() - self.reach(lasting, _brought)

    def reach(self, names: Iterable[str], edges: Callable[[Unit], Iterable[str]]) -> set[str]:
        """Return these members, and all to which the edges lead from them."""
        found: set[str] = set()
        while new := (self.members.keys() & names) - found:
            found |= new
            names = [other for name in new for other in edges(self.members[name].unit)]
        return found

    def started_before(self, names: Collection[str], edges: Callable[[Unit], Iterable[str]] | None = None) -> set[str]:
        """Return the members that are started before any of these; none if the runner starts none of these."""
        edges = edges or _brought
        for index, name in enumerate(self.start_order):
            if not self.reach([name], edges).isdisjoint(names):
                return self.reach(self.start_order[:index], edges)
        return set()

    def kept_in_restart(self, failed: Collection[str]) -> set[str]:
        """Return the members that stay active when the service restarts, because these have failed or for no unit."""
        if self.has_former_members or not self.storage.isdisjoint(failed):
            return set()
        kept = self.storage | self.started_before(failed)
        # systemd passes a stop on, and a trigger must not go on starting a unit that its guard holds back.
        kept -= self.reach(
            {*failed, *(self.members.keys() - kept)}, lambda unit: (*unit.dependents, *unit.triggered_by)
        )
        return kept if self.storage <= kept < self.members.keys() else set()

    def stop_order(self) -> list[Unit]:
        """Return the members in the order in which to stop them: the reverse of After= and of the definition."""
        others = [name for name in self.members if name not in self.listed]
        units = [self.members[name].unit for name in (*reversed(self.listed), *others)]
        # Timers and paths go first, so that they do not keep triggering units that may no longer start.
        order = [unit for unit in units if unit.kind in ("timer", "path")]
        left = [unit for unit in units if unit not in order]
        left.sort(key=lambda unit: (unit.makes_device, unit.name in self.storage, not unit.kind.endswith("mount")))
        while left:
            in_use = {name for unit in left for name in unit.after}
            order.append(next((unit for unit in left if unit.name not in in_use), left[0]))
            left.remove(order[-1])
        return order


def _pulled(unit: Unit) -> Iterable[str]:
    return unit.pulls


def _brought(unit: Unit) -> tuple[str, ...]:
    return *unit.pulls, *unit.triggers, *unit.successors


async def resolve(requests: Sequence[Request], describe: Describe) -> dict[str, Scope]:
    """Return each service's scope. No unit is in two of them.

    A service that is ending keeps what it has started (OWN-38). Otherwise a listing wins over membership, and that
    over a dependency. Among equal claims, the earlier request wins.
    """
    owners: dict[str, Scope] = {}
    names: dict[Scope, str] = {}
    searches = [_Search(request, describe, owners, names) for request in requests]
    for search in searches:
        search.reserve()
    for step in (_Search.add_listed, _Search.add_attached, _Search.add_pulled, _Search.finish):
        for search in searches:
            await step(search)
    _note_common_disks(names)
    return {name: scope for scope, name in names.items()}


def note_awaited(requests: Iterable[Request], scopes: Mapping[str, Scope], elsewhere: Mapping[str, Scope]) -> None:
    """Set `awaited` in the scopes of these requests. `elsewhere` has the scopes on a host where nothing is ending."""
    keepers = {}
    for request in requests:
        if request.is_ending:
            keepers.update(dict.fromkeys(scopes[request.name].members, request.name))
    for name, scope in elsewhere.items():
        for unit in scope.members:
            if keepers.get(unit, name) != name:
                scopes[name].awaited[unit] = keepers[unit]


def _note_common_disks(names: dict[Scope, str]) -> None:
    users = defaultdict(list)
    for scope in names:
        for member in scope.members.values():
            users[member.unit.source].append((scope, member.unit))
    for scope in names:
        disks = {member.unit.source: name for name, member in scope.members.items() if member.unit.is_disk}
        for source, name in disks.items():
            for other, unit in users[source]:
                if other is not scope:
                    text = f"{name} is on the same disk as {unit.name} of service {names[other]}, so a stop of one "
                    text += "service may end the other, and two nodes may mount the disk: make them one service"
                    scope.caveats.append(Condition("common-disk", name, text))


class _Search:
    """Builds one service's scope."""

    def __init__(self, request: Request, describe: Describe, owners: dict[str, Scope], names: dict[Scope, str]) -> None:
        self._request = request
        self._describe = describe
        self._owners = owners
        self._names = names
        self._scope = Scope()
        self._members = self._scope.members
        self._shared: set[str] = set()
        self._to_attach: deque[Unit] = deque()
        self._to_pull: deque[Unit] = deque()
        self._left_to_boot: list[tuple[Unit, Unit]] = []
        """The members and those of their dependencies that the host starts anyway."""
        names[self._scope] = request.name

    def reserve(self) -> None:
        """Keep the other searches from the units of an ending service. This one adds them as usual."""
        if self._request.is_ending:
            for name in self._request.started:
                self._owners.setdefault(name, self._scope)

    def _is_taken(self, name: str) -> bool:
        """Return whether a unit is a part of this service already, or is another's."""
        is_own = name in self._members or name in self._scope.also_guarded
        return is_own or self._owners.get(name, self._scope) is not self._scope

    def _add(self, unit: Unit, origin: str) -> None:
        assert not self._is_taken(unit.name)
        self._owners[unit.name] = self._scope
        self._members[unit.name] = Member(unit, origin)
        self._to_attach.append(unit)
        self._to_pull.append(unit)

    async def _candidates(self, names: Collection[str]) -> list[Unit]:
        """Return those of the named units that are not members yet, and do not belong to the host."""
        units = [await self._describe(name) for name in names if is_manageable(name) and name not in self._members]
        new = {unit.name: unit for unit in units if unit.name not in self._members and unit.name not in self._shared}
        candidates = [unit for unit in new.values() if not unit.is_infrastructure]
        self._scope.ties.update(unit.name for unit in candidates)
        return candidates

    async def add_listed(self) -> None:
        scope = self._scope
        self._shared = {(await self._describe(name)).name for name in self._request.resources.shared}
        for name in self._request.resources.units:
            unit = await self._describe(name)
            if unit.vital == "the cluster":
                scope.problems.append(f"{name} is another name of {unit.name}, which must run on every node")
            elif not self._is_taken(unit.name):
                self._add(unit, "" if name == unit.name else f"the real name of {name}")
                scope.listed.append(unit.name)
            elif unit.name not in self._members:
                scope.conflicts.append(f"{unit.name} already belongs to service {self._names[self._owners[unit.name]]}")

    async def add_attached(self) -> None:
        """Add the units that declare their tie to a member. They belong to the service even if they are enabled."""
        while self._to_attach:
            member = self._to_attach.popleft()
            # systemd forgets inactive units that nothing refers to, so the drop-ins serve as our memory.
            known = [unit for unit in await self._candidates(self._request.guarded) if not unit.is_template]
            for tie, names in (
                ("part of", [*member.parts, *(unit.name for unit in known if member.name in unit.part_of)]),
                ("activated by", member.triggers),
                ("activates", [*member.triggered_by, *(unit.name for unit in known if member.name in unit.triggers)]),
            ):
                for unit in await self._candidates(names):
                    if self._is_taken(unit.name):
                        self._note_overlap(member, unit)
                    elif await self._host_relies_on(unit):
                        self._note_left_alone(unit, f"{member.name} is tied to", "the host relies on it")
                    elif unit.loaded:
                        self._add(unit, f"{tie} {member.name}")

    async def add_pulled(self) -> None:
        """Add the members' dependencies, unless the host starts them anyway."""
        while self._to_pull:
            member = self._to_pull.popleft()
            # A device requires the unit that creates it, such as systemd-cryptsetup@.
            devices = [await self._describe(name) for name in member.requires if name.endswith(".device")]
            makers = (name for device in devices for name in device.requires)
            for unit in await self._candidates((*member.pulls, *member.successors, *makers)):
                if unit.name in self._members:
                    continue
                if self._is_taken(unit.name):
                    self._note_overlap(member, unit)
                elif not unit.loaded:
                    if unit.name in member.requires and member.name in self._scope.listed:
                        self._scope.problems.append(f"{unit.load_problem()}, and {member.name} requires it")
                # A unit stays a member if it is enabled later. Otherwise it would then start on all nodes.
                elif not self._was_member(unit) and (starter := await self._started_at_boot_by(unit)):
                    self._left_to_boot.append((member, unit))
                    is_boot_mount = unit.kind == "mount" and not starter.endswith((".service", ".automount"))
                    if not is_boot_mount and (unit.kind == "mount" or (member.is_wrapper and unit.kind != "socket")):
                        self._note_left_alone(unit, f"{member.name} pulls in", f"{starter} starts it")
                else:
                    self._add(unit, f"needed by {member.name}")
                    await self.add_attached()

    def _was_member(self, unit: Unit) -> bool:
        return unit.is_held or unit.name in self._request.guarded

    async def _started_at_boot_by(self, unit: Unit) -> str:
        """Return the unit through which the host starts `unit` without the help of any service, or "".

        systemd names only the starters that it has loaded. totemd-services.service keeps those of the boot loaded.
        """
        if unit.sets_up_network:
            return "network.target"
        first = sorted((*unit.pulled_by, *unit.triggered_by), key=lambda name: not name.endswith(".target"))
        queue, seen = deque((name, name) for name in first), {unit.name}
        while queue:
            name, through = queue.popleft()
            if name in seen or name in self._owners:
                continue
            seen.add(name)
            other = await self._describe(name)
            is_hotplug = other.kind == "device" and seen.isdisjoint(other.requires)
            if other.is_special or other.vital or is_hotplug or other.kind == "swap" or name in self._shared:
                return through
            queue.extend((above, through) for above in other.pulled_by)
        return ""

    def _note_left_alone(self, unit: Unit, tie: str, cause: str) -> None:
        text = (
            f"{tie} {unit.name}, which stays active on every node because {cause}: "
            "list it with --unit if it is part of the service, or with --shared if it is not"
        )
        self._scope.caveats.append(Condition(f"unmanaged-{unit.kind}", unit.name, text))

    async def _host_relies_on(self, unit: Unit) -> bool:
        dependents = [await self._describe(name) for name in unit.dependents]
        return any(one.vital or one.sets_up_network for one in (unit, *dependents))

    def _note_overlap(self, member: Unit, unit: Unit) -> None:
        other = self._owners[unit.name]
        is_listed = unit.name in other.listed
        text = f"{member.name} is tied to {unit.name}, which runs only where service {self._names[other]} runs: "
        text += "make them one service" + ("" if is_listed else f", or give both --shared {unit.name}")
        if unit.name in member.requires and unit.kind in ("service", "socket", "target"):
            # With --after alone, systemd would still stop the member whenever the other service leaves its node.
            text += (
                f"; or remove {unit.name} from Requires= and BindsTo= on all nodes (`systemctl edit --full "
                f"{member.name}`; a drop-in cannot remove it), and give service {self._request.name} "
                f"--after {self._names[other]}"
            )
        if unit.kind == "mount" or unit.name in member.triggers or (unit.name in member.requires and not is_listed):
            self._scope.conflicts.append(text)
        else:
            self._scope.caveats.append(Condition("other-service", unit.name, text))

    async def finish(self) -> None:
        scope, request = self._scope, self._request
        missing = list(filter(None, (self._members[name].unit.load_problem() for name in scope.listed)))
        scope.problems[:0] = missing
        # A later search may have taken one, whose guard then keeps the boot from starting it.
        for user, unit in self._left_to_boot:
            if self._owners.get(unit.name, scope) is not scope:
                self._note_overlap(user, unit)
        self._put_devices_first()
        self._plan_start()
        # A missing unit no longer tells what it brought with it, and that may still be installed or running.
        for name in sorted({*request.started, *(request.guarded if missing else ())}):
            unit = await self._describe(name)
            if unit.is_template and name not in request.started:
                scope.also_guarded[name] = unit
            elif not self._is_taken(unit.name) and unit.name not in self._shared:
                self._add(unit, "was part of the service")
                scope.has_former_members = True
                if missing and not unit.triggered_by:
                    self._assign(unit.name, Role.WORKER)
        templates = {template_of(name) for name, member in self._members.items() if member.unit.part_of}
        scope.ties.update(filter(None, templates))
        for name in sorted(templates - {"", *self._owners, *map(template_of, self._shared)}):
            template = await self._describe(name)
            if not self._members.keys().isdisjoint(template.part_of):
                scope.also_guarded[name], self._owners[name] = template, scope
        await self._guard_mount_users()
        self._plan_storage()
        for name, member in self._members.items():
            unit = member.unit
            stops_with_others = not self._members.keys().isdisjoint((*unit.part_of, *unit.requires))
            if (unit.refuses_start and name in scope.listed) or (unit.refuses_stop and not stops_with_others):
                scope.problems.append(
                    f"{name} refuses manual starts or stops: check its RefuseManualStart= and RefuseManualStop="
                )

    async def _guard_mount_users(self) -> None:
        """A skipped mount satisfies Requires=, so a backup job on a standby would work on the empty directory."""
        mounts = {name: member.unit for name, member in self._members.items() if member.unit.kind == "mount"}
        users = [name for mount in mounts.values() for name in (*mount.pulled_by, *self._request.guarded)]
        for unit in await self._candidates(users):
            is_free = unit.kind == "service" and unit.name not in self._owners and not unit.sets_up_network
            if is_free and not mounts.keys().isdisjoint(unit.requires):
                self._scope.also_guarded[unit.name], self._owners[unit.name] = unit, self._scope

    def _plan_storage(self) -> None:
        scope, units = self._scope, {name: member.unit for name, member in self._members.items()}
        for mount in (name for name, unit in units.items() if unit.kind.endswith("mount") or unit.is_device):
            earlier = scope.started_before([mount], lambda unit: unit.pulls)
            # An earlier pair of commands may activate the disk without saying so.
            below = [name for name in earlier if units[name].type == "oneshot" and units[name].needs_stop_command]
            below += (name for name in earlier if units[name].payload is Payload.FOREIGN)
            below += (name for name, unit in units.items() if unit.makes_device or unit.is_early)
            base = scope.reach([mount, *below], lambda unit: (*unit.requires, *unit.after))
            scope.storage |= base
            if units[mount].kind == "mount" and self._members[mount].role is Role.WORKER:
                free = scope.reach(earlier, lambda unit: (*unit.pulls, *unit.parts))
                for name, unit in units.items():
                    if unit.kind == "service" and name not in base | free and mount not in unit.part_of:
                        scope.bindings.setdefault(name, []).append(mount)

    def _put_devices_first(self) -> None:
        """Correct a list that has a device after all of its possible users: the guests, and what brings a mount."""
        scope, units = self._scope, {name: member.unit for name, member in self._members.items()}
        devices = {name for name, unit in units.items() if unit.is_device}
        users = {name for name, unit in units.items() if unit.is_disk or unit.payload is Payload.GUEST} - devices
        places = [index for index, name in enumerate(scope.listed) if scope.reach([name], _brought) & users]
        if places and not devices.isdisjoint(scope.listed[places[-1] :]):
            scope.listed[places[0] :] = sorted(scope.listed[places[0] :], key=lambda name: name not in devices)

    def _plan_start(self) -> None:
        scope, members = self._scope, self._members
        for name in scope.listed:
            unit = members[name].unit
            triggers = [one for one in scope.listed if name in members[one].unit.triggers]
            if not triggers or (not unit.is_task and all(one.endswith(".socket") for one in triggers)):
                scope.start_order.append(name)
                self._assign(name, Role.WORKER)
        scheduled = scope.reach([job for job, timers in scope.jobs().items() if timers], _pulled)
        # The guard keeps enabled members from starting at boot, so the owner starts them instead.
        for name, member in list(members.items()):
            unit = member.unit
            if name in scheduled and scheduled.issuperset(unit.pulled_by):
                continue
            if unit.enabled and members[name].role is Role.ON_DEMAND and not (unit.triggered_by or unit.is_template):
                is_early = unit.kind in ("socket", "automount")
                scope.start_order.insert(0 if is_early else len(scope.start_order), name)
                self._assign(name, Role.OPTIONAL if unit.triggers else Role.WORKER)

    def _assign(self, name: str, role: Role) -> None:
        """Raise the role of a member, and of the members that it pulls in."""
        member = self._members[name]
        unit = member.unit
        if role <= member.role:
            return
        self._members[name] = replace(member, role=role)
        for other in (self._members[one].unit for one in unit.pulls if one in self._members):
            is_required = other.name in unit.requires
            if role is Role.OPTIONAL:
                self._assign(other.name, role)
            elif unit.is_wrapper or other.part_of or (is_required and other.kind != "service"):
                self._assign(other.name, Role.WORKER)
            else:
                self._assign(other.name, Role.NEEDED if is_required else Role.OPTIONAL)
