"""Keeps each service's scope and guards up to date as services and unit files change."""

import os
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import trio

from totemd.files import MOUNT_UNIT
from totemd.ha import holds, host_files
from totemd.ha.core.model.definitions import Definition, Resources, same_resources
from totemd.ha.core.model.inquiries import Neighbour
from totemd.ha.runner import escapes
from totemd.ha.runner.boundary import describe_bug, keep_running
from totemd.ha.runner.bus import SILENCE_MAX_S, Silent
from totemd.ha.runner.pacing import Pacer, with_poll
from totemd.ha.runner.scope import Request, Role, Scope, note_awaited, resolve
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.units import PROBE, Unit, is_manageable, template_of
from totemd.ha.runner.watches.shared_mount import SharedMount
from totemd.host.clock import clock
from totemd.host.paths import find_paths, path_is_symlink
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.shortage.threads import in_thread, retry_in_thread

AUDIT_S: Final = 5.0
"""How often to look for unit files that have changed without a `systemctl daemon-reload`, and to retry writes."""
INSTALLERS: Final = 8
"""How many guards are written at once, so that they share the disk's flushes."""
LOOKS_PER_TURN: Final = 4
BATCH: Final = 32
"""With more services to examine, a scan hands out its first results after a batch of this size."""
BATCH_MAX: Final = 128
"""Later batches grow to this size, because each costs all nodes a report and a plan."""
QUERIES: Final = 8
"""How many units systemd is asked about at once. A start or stop waits behind these."""
RETRY_S: Final = 1.0
NEW_UNITS_MAX: Final = 1000
_FOUNDATIONS: Final = frozenset(
    (
        "network-pre.target",
        "network.target",
        "network-online.target",
        "remote-fs-pre.target",
        "totemd.service",
        "totemd-files.service",
        "totemd-files-guard.service",
        MOUNT_UNIT,
    )
)
"""The units that the mount of the shared files may need. Nothing that comes before them can wait for it."""
_IMPLICIT_ORDER: Final = re.compile(
    r".*\.(device|slice)|-\.mount|(basic|sysinit|local-fs.*|blockdev@.*)\.target|systemd-(journald|fsck|tmpfiles).*"
)
"""What systemd itself adds to After=. These units stop late anyway, and some come and go with a mount."""


class _Guard(NamedTuple):
    service: str
    text: str
    outlasting: Sequence[str] = ()


class Subscriber(Protocol):
    """A service whose units the inventory follows."""

    @property
    def resources(self) -> Resources: ...

    @property
    def revision(self) -> int:
        """The definition's revision. If two services want one unit, the lower revision wins on all nodes."""

    @property
    def started_units(self) -> Collection[str]: ...

    @property
    def is_stopping(self) -> bool:
        """Whether a stop is under way, or has failed."""

    @property
    def is_withheld(self) -> bool:
        """Whether its units must be left as they are, with or without a guard. It gets no scope meanwhile."""

    def rescoped(self, scope: Scope) -> None:
        """Take the service's current scope. Its units are guarded, unless it reports a problem."""

    def mount_changed(self) -> None:
        """Take note that the mount of the shared files has gone, is still away, or has returned."""

    def note_bug(self, error: Exception) -> None:
        """Take an unexpected exception that may concern the service."""


class Inventory:
    """The units of all services on this host."""

    def __init__(self, changed: Callable[[], object], complain: Callable[[object], object]) -> None:
        """`changed()` is called after each scan, and `complain(error)` after one that has failed."""
        self.systemd = Systemd(self._forget_all, self._job_queued)
        self.shared_mount = SharedMount(self.systemd, self._mount_changed)
        self._waits_for_mount = True
        """Whether the guards order their units after that mount."""
        self._changed = changed
        self._complain = complain
        self._subscribers: dict[str, Subscriber] = {}
        self._unreadable: Collection[str] | None = None
        self._definitions: Mapping[str, Definition] = {}
        """The valid definitions. A service that is active here may still have other units, or no definition."""
        self._scopes: dict[str, Scope] = {}
        self._confirmed: dict[str, Scope] = {}
        """The scopes that nothing has outdated. A scan that is overtaken by a change fills a discarded dict."""
        self._awaited: set[str] = set()
        """The services whose start waits for the next batch."""
        self._progress = trio.Event()
        self._units: dict[str, Unit] = {}
        self._real_names: dict[str, str] = {}
        """By alias. Unlike the cache of units, this outlasts a reload between two batches."""
        self._guards: dict[str, str] | None = None
        self._directories: list[str] = []
        self._aliases: dict[str, str] | None = None
        self._stamps: dict[str, int] = {}
        self._may_reload = True
        self._must_reload = self._reload_refused = False
        self._owes_writes = False
        """Whether the last scan could not install or remove a drop-in. No event tells when the disk works again."""
        self._outdated, self._scanned = trio.Event(), trio.Event()
        self._turns = trio.Semaphore(LOOKS_PER_TURN)
        self._urgent_turns = trio.Semaphore(LOOKS_PER_TURN)
        self._pacer = Pacer()
        self._new_units = trio.open_memory_channel[str](NEW_UNITS_MAX)
        self.is_settled = False
        self.error = ""
        """Why the last scan failed."""

    async def run(self) -> None:
        """Follow the host until cancelled."""
        async with trio.open_nursery() as tasks:
            for task in (self.systemd.run, self._audit, self._examine_new_units, self.shared_mount.run):
                tasks.start_soon(keep_running, task, self._note_bug)
            while True:
                with trio.move_on_after(RETRY_S if self.error else float("inf")):
                    await self._outdated.wait()
                scanned, self._scanned, self._outdated = self._scanned, trio.Event(), trio.Event()
                try:
                    await self._scan()
                    self.error = ""
                except (OSError, MemoryError) as error:
                    SHORTAGES.explain(error)
                    self.error = f"cannot examine the units: {error}"
                    self._confirmed = {}
                    self._complain(self.error)
                except Exception as error:
                    self.error = f"cannot examine the units: an internal error ({type(error).__name__})"
                    self._confirmed = {}
                    self._note_bug(error)
                self.is_settled = not (self.error or self._outdated.is_set())
                scanned.set()
                self._note_progress()
                self._changed()

    def _note_bug(self, error: Exception) -> None:
        """Running services go on without the inventory, but any start may need it (OWN-53)."""
        self._complain(describe_bug(error))
        for subscriber in self._subscribers.values():
            subscriber.note_bug(error)

    # Requests

    def subscribe(self, name: str, subscriber: Subscriber) -> None:
        """Begin to guard and follow a service's units."""
        self._subscribers[name] = subscriber
        # The others' scopes hold until the scan gets to this service, which starts nowhere before that (OWN-12).
        self._ask_again(subscriber.resources.units)

    def admit(self, name: str) -> None:
        """Take note that a subscriber is no longer withheld."""
        if name in self._subscribers:
            self._ask_again(())

    def unsubscribe(self, name: str) -> None:
        """Release a service's units."""
        del self._subscribers[name]
        self._scopes.pop(name, None)
        self.forget(())

    def set_unreadable(self, names: Collection[str]) -> None:
        """Keep the guards of services with an invalid definition, which may be running elsewhere.

        Until the first call, the set of services is not known, and no guard is removed.
        """
        if names != self._unreadable:
            self._unreadable = names
            self.forget(())

    def set_definitions(self, definitions: Mapping[str, Definition]) -> None:
        """Take the definitions by which the other hosts give out the units."""
        if not self._definitions.keys() <= definitions.keys():
            self.forget(())
        self._definitions = definitions

    def forget(self, units: Collection[str]) -> None:
        """Scan again, and ask systemd anew about these units."""
        self._confirmed = {}
        self._ask_again(units)

    def _ask_again(self, units: Collection[str]) -> None:
        self._uncache(units)
        self.is_settled = False
        self._outdated.set()

    async def take_turn(self, *, is_urgent: bool) -> None:
        """Let only a few callers pass at once. An event that wakes all services would stall the event loop."""
        async with self._urgent_turns if is_urgent else self._turns:
            await trio.lowlevel.checkpoint()

    def _uncache(self, units: Collection[str]) -> None:
        stale = self._units.keys() & units
        if not stale:
            return
        for name in [name for name, unit in self._units.items() if name in stale or unit.name in stale]:
            del self._units[name]

    async def rescan(self, name: str, units: Collection[str]) -> None:
        """Wait until a service's scope matches what systemd says about its `units` now. Raises OSError."""
        with suppress(OSError):
            if await self._is_unchanged(name):
                return
        # Without a confirmed scope, nothing is known to have changed, and other starts need not wait.
        if name in self._confirmed:
            self._confirmed = {}
        self._ask_again(units)
        scanned = self._scanned
        while not scanned.is_set():
            self._awaited.add(name)
            await self._progress.wait()
            with suppress(OSError):
                if not scanned.is_set() and await self._is_unchanged(name):
                    return
        while self.error and 0 < self.systemd.silent_s < SILENCE_MAX_S:
            await self._scanned.wait()
        if self.error:
            raise OSError(self.error)

    async def _is_unchanged(self, name: str) -> bool:
        """Return whether a service's units are as the last scan saw them, so that another would give the same scope."""
        scope = self._confirmed.get(name)
        if scope is None:
            return False
        current = [await self.systemd.describe(unit, await self._installed()) for unit in scope.members]
        await escapes.examine(current)
        # A scan may have ended meanwhile.
        scope = self._confirmed.get(name)
        if scope is None or not all(unit.loaded for unit in current):
            return False
        return [vars(member.unit) for member in scope.members.values()] == list(map(vars, current))

    def _note_progress(self) -> None:
        self._progress.set()
        self._progress = trio.Event()

    async def preview(
        self, name: str, resources: Resources, beside: Collection[Neighbour] = ()
    ) -> tuple[Scope, list[str]]:
        """Return the scope that a definition would have, and the conflicts that it would cause for other services."""
        replaced = {name, *(other.name for other in beside)}
        requests = [request for request in await self._requests() if request.name not in replaced]
        guarded = await self._guarded()
        requests += [
            Request(other.name, other.resources, guarded.get(other.name, ())) for other in beside if other.units
        ]
        requests.append(Request(name, resources, guarded.get(name, ())))
        # Unit files are often installed just before a service is added, so only other services' units are cached.
        taken = {unit for other, scope in self._scopes.items() if other != name for unit in scope.members}
        self._units = {key: unit for key, unit in self._units.items() if unit.name in taken or unit.is_special}
        self._aliases = None
        scopes = await self._resolve(requests)
        known = {text for scope in self._scopes.values() for text in scope.conflicts}
        proposed = scopes.pop(name)
        return proposed, [text for scope in scopes.values() for text in scope.conflicts if text not in known]

    async def unguarded_members(self, name: str, resources: Resources) -> list[Unit]:
        """Return the units that a service would take over if it were the only one."""
        guarded = (await self._guarded()).get(name, set())
        scopes = await resolve([Request(name, resources, guarded)], self.describe)
        return [member.unit for unit, member in scopes[name].members.items() if unit not in guarded]

    async def describe(self, name: str) -> Unit:
        """Return a unit's configuration, from the cache if possible."""
        await self._pacer.pause_if_busy()
        # If the cache is dropped meanwhile, the answer goes into the old one.
        cache = self._units
        if unit := cache.get(name):
            return unit
        unit = await self.systemd.describe(name, await self._installed())
        if unit.load_state == "not-found" and (real := (await self._declared_aliases()).get(name)):
            unit = await self.systemd.describe(real, await self._installed())
        cache[name] = cache[unit.name] = unit
        self._real_names.pop(name, None)
        if name != unit.name:
            self._real_names[name] = unit.name
        return unit

    async def _declared_aliases(self) -> Mapping[str, str]:
        """Map each Alias= to its unit. systemd knows these names only while the unit is enabled."""
        if self._aliases is None:
            self._directories = await self.systemd.get("", "Manager", "UnitPath")
            self._aliases = await in_thread(_read_aliases, self._directories, essential=True)
        return self._aliases

    # Events

    def _forget_all(self) -> None:
        self._units, self._aliases, self._guards = {}, None, None
        self.forget(())

    def _mount_changed(self) -> None:
        # A mount that hangs in its start must not hold up the units that do not use it.
        waits = not self.shared_mount.absence.is_overdue(clock())
        if waits != self._waits_for_mount:
            self._waits_for_mount = waits
            self.forget(())
        for subscriber in self._subscribers.values():
            subscriber.mount_changed()

    def _job_queued(self, name: str) -> None:
        if is_manageable(name):
            with suppress(trio.WouldBlock):
                self._new_units[0].send_nowait(name)

    async def _examine_new_units(self) -> None:
        """Notice a unit that ties itself to a member. systemd does not know of the tie until it loads that unit."""
        async for name in self._new_units[1]:
            key = "Triggers" if name.endswith((".socket", ".timer", ".path", ".automount")) else "PartOf"
            with suppress(OSError):
                ties = await self.systemd.get(name, "Unit", key)
                if any(tie in scope.members for tie in ties for scope in self._scopes.values()):
                    self.forget([name, *ties])

    async def _audit(self) -> None:
        while True:
            await trio.sleep_until(with_poll(AUDIT_S))
            await self._compare_files()
            if self._reload_refused:
                self._must_reload = True
                self.forget(())
            elif self._owes_writes or any(scope.awaited for scope in self._scopes.values()):
                self._ask_again(())

    async def _compare_files(self) -> None:
        before = self._stamps
        now = await retry_in_thread(_modification_times, before, essential=True)
        if before is self._stamps and now != before:
            self._stamps, self._may_reload = now, True
            self._forget_all()

    # Scanning. Files in /etc are touched in a thread, because a slow disk must not make the runner miss a deadline.

    async def _installed(self) -> dict[str, str]:
        if self._guards is None:
            self._guards = await in_thread(host_files.read_guards, essential=True)
        return self._guards

    async def _guarded(self) -> dict[str, set[str]]:
        found = defaultdict(set)
        for unit, text in (await self._installed()).items():
            found[host_files.guarded_service(text)].add(unit)
        return found

    async def _requests(self) -> list[Request]:
        guarded = await self._guarded()
        ranked = sorted(self._subscribers.items(), key=lambda item: (item[1].revision, item[0]))
        return [
            Request(name, one.resources, guarded.get(name, ()), one.started_units, self._is_ending(name))
            for name, one in ranked
            if not one.is_withheld
        ]

    def _defined_resources(self, name: str) -> Resources | None:
        """Return what a subscriber consists of on a host where it is stopped; None if it has been removed."""
        if name in self._definitions:
            return self._definitions[name].resources
        if name not in (self._unreadable or ()):
            return None
        resources = self._subscribers[name].resources
        parts = resources.exclusive
        is_displaced = any(parts & other.resources.exclusive for other in self._definitions.values())
        return None if is_displaced else resources

    def _is_ending(self, name: str) -> bool:
        subscriber = self._subscribers[name]
        if not subscriber.started_units:
            return False
        defined = self._defined_resources(name)
        return subscriber.is_stopping or defined is None or not same_resources(defined, subscriber.resources)

    async def _resolve_all(self, requests: list[Request]) -> dict[str, Scope]:
        """Like `_resolve`, for all subscribers. Also find the units that one of them has yet to pass on (OWN-38)."""
        if not any(request.is_ending for request in requests):
            return await self._resolve(requests)
        defined = []
        for request in requests:
            if resources := self._defined_resources(request.name):
                defined.append(Request(request.name, resources, request.guarded))
        scopes = await self._resolve(requests)
        note_awaited(requests, scopes, await resolve(defined, self.describe))
        return scopes

    async def _resolve(self, requests: list[Request]) -> dict[str, Scope]:
        scopes = await resolve(requests, self.describe)
        await escapes.examine(member.unit for scope in scopes.values() for member in scope.members.values())
        return scopes

    def _needs_reload(self, *, is_stale: bool) -> bool:
        return self._must_reload or (is_stale and self._may_reload)

    async def _reload(self) -> None:
        # If this reload does not help, neither will another one of the same files.
        self._may_reload = self._must_reload = self._reload_refused = False
        try:
            await self.systemd.reload()
        except Silent:
            raise
        except OSError as error:
            self._reload_refused = True
            self._complain(f"systemd refuses to reload: {error}")
        self._units = {}

    async def _scan(self) -> None:
        if self._unreadable is None:
            return
        while True:
            await self._scan_in_batches()
            confirmed = self._confirmed
            requests = await self._requests()
            subscribers = dict(self._subscribers)
            scopes = await self._resolve_all(requests)
            if await self._write_guards(scopes):
                continue
            is_stale = _is_stale(scopes)
            if not self._needs_reload(is_stale=is_stale):
                break
            await self._reload()
        self._may_reload |= not is_stale
        for name, unit in _loaded_units(scopes):
            if not _is_guarded(name, unit):
                # A boot reads the guard even if systemd refuses to now.
                scopes[name].lacks_guard |= not self._reload_refused
                scopes[name].problems.append(
                    f"the guard in {host_files.guard_path(unit.name)} has no effect: see systemctl cat {unit.name}"
                )
        self._awaited.clear()
        for name, scope in scopes.items():
            # After a rename, the other service may be gone by now. A false first report would decide the placement.
            awaits_next_scan = scope.conflicts and name not in self._scopes and confirmed is not self._confirmed
            if self._subscribers.get(name) is subscribers[name] and not awaits_next_scan:
                self._scopes[name] = confirmed[name] = scope
                subscribers[name].rescoped(scope)
            await self._pacer.pause_if_busy()
        await self._note_files()

    async def _scan_in_batches(self) -> None:
        """If many units must be read, give those services their scope early for which the others make no difference."""
        done: set[str] = set()
        while True:
            requests = await self._requests()
            unread = [request for request in requests if request.name not in done and self._is_unread(request)]
            if not unread or (len(unread) <= BATCH and not done):
                return
            # The rank stays the order among the rest, because it decides who gets a unit that two services list.
            unread.sort(key=lambda request: not request.started)
            size = min(max(BATCH, len(done)), BATCH_MAX)
            names = self._awaited.union(request.name for request in unread[:size])
            self._awaited = set()
            done |= names
            is_stale = await self._scan_batch(requests, names)
            # A running copy gets its guard only by a reload, and other nodes wait a limited time for us (OWN-12).
            if self._needs_reload(is_stale=is_stale):
                await self._reload()
                await self._scan_batch(await self._requests(), names)
            self._note_progress()

    def _is_unread(self, request: Request) -> bool:
        return not all(map(self._units.__contains__, request.resources.units))

    async def _scan_batch(self, requests: Sequence[Request], names: Collection[str]) -> bool:
        """Guard and hand out the scopes that can come early. Return whether systemd has yet to read a file of one."""
        subscribers = dict(self._subscribers)
        confirmed = self._confirmed
        batch = [request for request in requests if request.name in names]
        await self._read_units(batch)
        scopes = await self._resolve(batch)
        first_listers = self._first_listers(requests)
        installed = await self._installed()
        guards: dict[str, _Guard] = {}
        for request in batch:
            if _stands_alone(request, scopes[request.name], first_listers, installed):
                guards.update(self._missing_guards(request.name, scopes[request.name], installed))
        if guards:
            written = await self._install(guards, scopes)
            (await self._installed()).update({unit: guards[unit].text for unit in written})
            self._may_reload |= bool(written)
            self._uncache(written)
            await self._read_units(batch)
            scopes = await self._resolve(batch)
            installed = await self._installed()
        has_stale = False
        for request in batch:
            await self._pacer.pause_if_busy()
            name = request.name
            scope = scopes[name]
            if self._missing_guards(name, scope, installed):
                continue
            is_stale = _is_stale({name: scope})
            has_stale |= is_stale
            if self._must_reload or is_stale or self._subscribers.get(name) is not subscribers[name]:
                continue
            previous = self._scopes.get(name)
            # Only the whole scan finds what two services have in common.
            has_findings = previous is not None and bool(previous.caveats or previous.conflicts or previous.awaited)
            is_inherited = previous is None and bool(request.started) and scope.members.keys() == set(request.started)
            if _stands_alone(request, scope, first_listers, installed) and not has_findings:
                confirmed[name] = scope
            elif not is_inherited:
                continue
            # An unconfirmed scope suffices to watch and stop what an earlier runner has started.
            self._scopes[name] = scope
            subscribers[name].rescoped(scope)
        return has_stale

    def _first_listers(self, requests: Sequence[Request]) -> dict[str, str]:
        """Map the real name of each listed unit to the service that gets it, as far as the units have been read."""
        listers: dict[str, str] = {}
        for request in requests:
            for name in request.resources.units:
                listers.setdefault(self._real_names.get(name, name), request.name)
        return listers

    def _missing_guards(self, name: str, scope: Scope, installed: Mapping[str, str]) -> dict[str, _Guard]:
        guards = _guards_for(name, scope, waits_for_mount=self._waits_for_mount)
        return {unit: guard for unit, guard in guards if installed.get(unit) != guard.text}

    async def _read_units(self, requests: Sequence[Request]) -> None:
        """Fill the cache with the listed units."""
        await _for_each([unit for request in requests for unit in request.resources.units], self.describe, QUERIES)

    async def _write_guards(self, scopes: Mapping[str, Scope]) -> bool:
        """Make the drop-ins match the scopes. Return whether any has changed."""
        self._owes_writes = False
        installed = await self._installed()
        wanted: dict[str, _Guard] = {}
        for name, scope in scopes.items():
            wanted.update(_guards_for(name, scope, waits_for_mount=self._waits_for_mount))
            await self._pacer.pause_if_busy()
        kept = {*(self._unreadable or ()), *self._subscribers} - scopes.keys()
        new = {unit: guard for unit, guard in wanted.items() if installed.get(unit) != guard.text}
        changed = await self._install(new, scopes) if new else set()
        shared = {unit for one in self._subscribers.values() for unit in one.resources.shared}
        unwanted = installed.keys() - wanted.keys()
        if released := sorted(unit for unit in unwanted if host_files.guarded_service(installed[unit]) not in kept):
            # An instance that stays a member under its template's guard needs no hold either.
            exempt = shared | {unit for scope in scopes.values() for unit in scope.members.keys() & released}
            try:
                for notice in await in_thread(holds.release, released, exempt, essential=True):
                    self._complain(notice)
                changed.update(released)
                self._must_reload = True
            except OSError as error:
                self._owes_writes = True
                self._complain(f"cannot remove the systemd drop-ins of {', '.join(released)}: {error}")
        for unit in {*shared, *(installed.keys() & wanted.keys())}:
            if unit in self._units and self._units[unit].is_held:
                await in_thread(host_files.remove_holds, unit, essential=True)
        if changed:
            self._guards, self._may_reload = None, True
            self._uncache([*changed, *(name for name in self._units if template_of(name) in changed)])
        return bool(changed)

    async def _install(self, guards: Mapping[str, _Guard], scopes: Mapping[str, Scope]) -> set[str]:
        """Return the units whose guard could be installed."""
        # A service must not start without a unit that another is taking, such as a mount.
        for name, scope in list(self._confirmed.items()):
            if not guards.keys().isdisjoint(scope.ties):
                del self._confirmed[name]
        # Our own writes must not look like edits, after which all units are read again.
        await self._compare_files()
        files = map(host_files.guard_path, guards)
        own = {str(path) for file in files for path in (file, file.parent, host_files.UNITS)}
        self._stamps = {path: stamp for path, stamp in self._stamps.items() if path not in own}
        # Most units name the same few, and a reload is needed only for an order that systemd does not have yet.
        outlasting = {name for guard in guards.values() for name in guard.outlasting}
        ordered = set(await self.systemd.get(host_files.SHUTDOWN_UNIT, "Unit", "After")) if outlasting else set()
        installed = set()

        async def install(unit: str) -> None:
            guard = guards[unit]
            try:
                await in_thread(host_files.install_guard, unit, guard.text, guard.outlasting, essential=True)
            except OSError as error:
                self._owes_writes = True
                scopes[guard.service].lacks_guard = True
                scopes[guard.service].problems.append(f"cannot install the systemd drop-in of {unit}: {error}")
            else:
                installed.add(unit)
                self._must_reload |= not ordered.issuperset(guard.outlasting)

        # The first kind may remove the directory into which the second writes.
        for has_order in (False, True):
            units = [unit for unit, guard in guards.items() if bool(guard.outlasting) == has_order]
            await _for_each(units, install, INSTALLERS)
        return installed

    async def _note_files(self) -> None:
        self._directories = self._directories or await self.systemd.get("", "Manager", "UnitPath")
        files = {file for _, unit in _loaded_units(self._scopes) for file in unit.files}
        # systemd itself keeps writing transient and generated units.
        paths = {*files, *map(os.path.dirname, files), *self._directories}
        paths = {path for path in paths if not path.startswith(("/run/systemd/transient", "/run/systemd/generator"))}
        if paths != self._stamps.keys():
            now = await in_thread(_modification_times, paths, essential=True)
            self._stamps = {path: self._stamps.get(path, stamp) for path, stamp in now.items()}


async def _for_each(units: Sequence[str], handle: Callable[[str], Awaitable[object]], at_once: int) -> None:
    remaining = iter(units)

    async def work() -> None:
        for unit in remaining:
            await handle(unit)

    try:
        async with trio.open_nursery() as tasks:
            for _ in units[:at_once]:
                tasks.start_soon(work)
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


def _stands_alone(
    request: Request, scope: Scope, first_listers: Mapping[str, str], installed: Mapping[str, str]
) -> bool:
    """Return whether a scan of all services would give this one the same units, and take no guard from another."""
    has_faults = scope.problems or scope.conflicts
    if scope.ties or scope.has_former_members or has_faults or not scope.members.keys() >= set(request.guarded):
        return False
    for name, member in scope.members.items():
        has_foreign_guard = name in installed and host_files.guarded_service(installed[name]) != request.name
        is_contested = has_foreign_guard or template_of(name) in installed or first_listers.get(name) != request.name
        if is_contested or member.unit.is_held:
            return False
    # A shared unit may have a guard or a hold to lose.
    return not request.resources.shared


def _is_stale(scopes: Mapping[str, Scope]) -> bool:
    if any(map(_misses_instance_guard, scopes.values())):
        return True
    return any(unit.outdated or not _is_guarded(name, unit) for name, unit in _loaded_units(scopes))


def _misses_instance_guard(scope: Scope) -> bool:
    """Return whether systemd still uses a template's guard for an instance with its own. It reports no such change."""
    sharing = {
        name
        for name, member in scope.members.items()
        if not member.unit.is_template and str(host_files.guard_path(template_of(name))) in member.unit.files
    }
    return bool(sharing and sharing - scope.passing_instances())


def _loaded_units(scopes: Mapping[str, Scope]) -> Iterator[tuple[str, Unit]]:
    for name, scope in scopes.items():
        units = (*(member.unit for member in scope.members.values()), *scope.also_guarded.values())
        yield from ((name, unit) for unit in units if unit.loaded)


def _is_guarded(name: str, unit: Unit) -> bool:
    return f"{host_files.RUN}/{name}.owner" in unit.conditions


def _can_follow_mount(unit: Unit) -> bool:
    """Return whether the unit can be ordered after the mount of the shared files."""
    # An earlier unit would make a cycle. The mount's start would also wait for the slow stop of a guest or an agent.
    return "basic.target" in unit.after and _FOUNDATIONS.isdisjoint(unit.before) and not unit.payload


def _outlasting(unit: Unit, scope: Scope) -> list[str]:
    """Return the units of the host that a shutdown could otherwise stop before `unit` has stopped."""
    earlier = set(unit.after) - scope.members.keys() - _FOUNDATIONS
    return sorted(name for name in earlier if not (_IMPLICIT_ORDER.fullmatch(name) or f"@{PROBE}." in name))


def _guards_for(name: str, scope: Scope, *, waits_for_mount: bool) -> Iterator[tuple[str, _Guard]]:
    """Yield each unit that needs a drop-in."""
    for unit in scope.also_guarded:
        yield unit, _Guard(name, host_files.guard_text(name, unit, watched=False))
    started = [unit for unit in scope.start_order if unit in scope.listed]
    previous = dict(zip(started[1:], started, strict=False))
    # A unit that the service needs runs at each of its starts anyway.
    gated = [job for job, timers in scope.jobs().items() if timers and scope.members[job].role < Role.NEEDED]
    steps = {host_files.gate_of(job): scope.steps(job) for job in gated}
    passing = scope.passing_instances()
    for unit, member in scope.members.items():
        if unit not in passing:
            after = previous.get(unit, "")
            if after and unit in scope.members[after].unit.after:
                after = ""
            after = after or " ".join(gate for gate in steps if unit in steps[gate])
            if waits_for_mount and _can_follow_mount(member.unit):
                after = f"{after} {MOUNT_UNIT}".lstrip()
            outlasting = _outlasting(member.unit, scope)
            text = host_files.guard_text(
                name,
                unit,
                watched=member.role >= Role.NEEDED,
                after=after,
                mounts=scope.bindings.get(unit, ()),
                outlasting=outlasting,
                has_gate=unit in gated,
            )
            yield unit, _Guard(name, text, outlasting)


def _modification_times(paths: Iterable[str]) -> dict[str, int]:
    times = dict.fromkeys(paths, 0)
    for path in times:
        with suppress(OSError):
            times[path] = os.stat(path).st_mtime_ns
    return times


def _read_aliases(directories: Iterable[str]) -> dict[str, str]:
    declared = defaultdict(set)
    for file in (file for directory in directories for file in find_paths(Path(directory), "*.service")):
        with suppress(OSError):
            for names in (
                () if path_is_symlink(file) else re.findall(rb"^\s*Alias\s*=(.*)", file.read_bytes(), re.MULTILINE)
            ):
                for name in os.fsdecode(names).split():
                    declared[name].add(file.name)
    return {name: units.pop() for name, units in declared.items() if len(units) == 1}
