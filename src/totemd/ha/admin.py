"""Administration of highly available services (add, start, stop, move ...) for totemctl and the HTTP API.

An operation only stores a request in the replicated file system. The totemd-services processes on the nodes carry it
out, and `Admin.wait` waits for them.

A rejected or failed operation raises Refused. Its error code is "not_found", "exists", "invalid", "failed" or
"timeout", or is passed on from totemd-files.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from itertools import permutations
from typing import Final, TypeAlias

from totemd.client import Files
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, ConnectionLost, Refused
from totemd.ha.core.documents import InvalidDocument, decode, encode
from totemd.ha.core.model import (
    DEFINITIONS,
    NODES,
    OWNERS,
    POLICY,
    ROOT,
    Definition,
    Policy,
    Snapshot,
    validate_name,
)
from totemd.ha.core.ownership import FROZEN, OwnerRecord
from totemd.ha.status import EXPOSED, Overview, ServiceStatus, View, problems
from totemd.ha.trust import root_only
from totemd.ids import NodeId
from totemd.record import record, replace

POLL_S: Final = 0.1
ATTEMPTS_MAX: Final = 20
"""Maximum number of attempts for a read or write that conflicts with other clients' changes."""
REPORTS_S: Final = 10.0
"""Seconds to wait for the members to report whether they can run a new highly available service.

This includes the time that totemd-services may need to start on those nodes.
"""

_DIRECTORIES: Final = (ROOT, DEFINITIONS, OWNERS, NODES)
_STATES_NEEDING_REPAIR: Final = ("blocked", "lost", "invalid")
"""The error states in which a highly available service stays until an administrator repairs it."""

Writes: TypeAlias = Mapping[str, Definition | Policy | OwnerRecord | None]
"""A set of changes to the replicated files: maps each path to its new content, or to None to delete it."""


@record
class Operation:
    """A submitted change to the highly available services, which the nodes may still be carrying out.

    `changed` is False if the request changed nothing.
    """

    changed: bool
    pending: Callable[[View], str] = lambda _: ""
    """A function that describes what the operation is still waiting for, or returns "" if it is complete.

    It raises Refused if the operation has failed.
    """


class Admin:
    """A client for inspecting and changing the cluster's highly available services.

    It talks to the local totemd and totemd-files. All operations are idempotent.
    """

    def __init__(self, daemon: BlockingClient, files: Files) -> None:
        self._daemon = daemon
        self._files = files
        self._contents: dict[str, tuple[int, bytes]] = {}

    # Reading

    def overview(self) -> Overview:
        """Return the state of all services. This also works without quorum."""
        return self.view().overview()

    def view(self) -> View:
        """Return a snapshot of the highly available services, together with the ring's membership and quorum."""
        store, snapshot, ring = self._files.status(), self._snapshot(), self._daemon.status()
        present = ring.service_runners or {}
        return View(snapshot, ring, self._daemon.nodes(), present, "" if store["writable"] else store["text"])

    def _snapshot(self) -> Snapshot:
        """Read the replicated files that define the highly available services and record their state.

        Files that change during the read are read again, to get a consistent snapshot.
        """
        entries = []
        for _ in range(ATTEMPTS_MAX):
            listed: dict[str, int] = {}
            try:
                entries = [self._files.stat(ROOT), *self._files.list(ROOT, whole=True)]
                listed = {one.path: one.version for one in entries if one.kind == "file"}
                for path, version in listed.items():
                    if path not in self._contents or self._contents[path][0] != version:
                        entry = self._files.get(path)
                        self._contents[path] = entry.version, entry.data or b""
            except Refused as error:
                if error.code != "not_found":
                    raise
            self._contents = {path: content for path, content in self._contents.items() if path in listed}
            if listed == {path: version for path, (version, _) in self._contents.items()}:
                break
        exposed = self._contents.keys() - {one.path for one in root_only(entries)}
        snapshot = Snapshot(self._contents | {path: (self._contents[path][0], b"") for path in exposed})
        snapshot.invalid.update(dict.fromkeys(exposed & snapshot.invalid.keys(), EXPOSED))
        return snapshot

    def wait(self, operation: Operation, timeout_s: float, report: Callable[[str], None] = lambda _: None) -> View:
        """Wait until the nodes have carried out `operation`. `report` receives progress messages."""
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                view = self.view()
                if not (pending := operation.pending(view)):
                    return view
            except (CannotConnect, ConnectionLost) as error:
                # The store's client reconnects by itself. If the daemon is gone instead, this raises the error again.
                self._daemon.status()
                pending = str(error)
            if time.monotonic() >= deadline:
                raise Refused(
                    "timeout", f"not finished after {timeout_s:g} s, but the nodes will keep trying: {pending}"
                )
            report(pending)
            time.sleep(POLL_S)

    # Operations

    def add(self, name: str, settings: Definition, *, replaces: bool = False) -> Operation:
        """Define and start a highly available service.

        With `replaces`, an existing service of that name gets the new settings. If it was stopped, it stays stopped.
        """

        def decide(view: View) -> Writes:
            _validate(view, name, settings)
            old, new = view.snapshot.definitions.get(name), settings
            if old is not None:
                new = replace(new, started=old.started, revision=old.revision, request=old.request, target=old.target)
            if new == old:
                return {}
            if name in view.names and not replaces:
                raise Refused("exists", f"service {name} exists with other settings: add --replace to change them")
            if old is not None:
                _changeable(view, name)
                # An absent owner may still use the dropped parts, and another service could start them at once.
                found, dropped = view.held(name), ", ".join(sorted(old.resources.exclusive - new.resources.exclusive))
                if dropped and found and found.owner.instance not in view.present:
                    text = f"{dropped} may still be active on {view.label(found.owner.nodeid)}, which does not respond"
                    raise Refused("invalid", f"{text}: wait for the takeover, or run `totemctl service stop {name}`")
            # File versions only rise, so no report about an earlier service of this name has this revision.
            return _request(view, name, replace(new, revision=max(view.snapshot.versions.values(), default=0) + 1))

        version, until = self._write(decide), time.monotonic() + REPORTS_S

        def pending(view: View) -> str:
            _changeable(view, name)
            silent = sorted(view.members - view.placement(name).fitness.keys())
            if version and silent and time.monotonic() < until:
                return f"waiting for {view.label(*silent)} to examine {name}"
            return _why_pending(name, version, view)

        return Operation(bool(version), pending)

    def start(self, name: str) -> Operation:
        """Start a stopped service, and reset its failure counts on all nodes."""

        def decide(view: View) -> Writes:
            definition = _changeable(view, name)
            if definition.started and not any(node.failures for node in view.service(name).nodes):
                return {}
            return _request(view, name, replace(definition, started=True))

        return self._settle(name, decide)

    def stop(self, name: str) -> Operation:
        """Stop a service until it is started again."""

        def decide(view: View) -> Writes:
            definition = _changeable(view, name, despite="lost")
            return {f"{DEFINITIONS}/{name}": replace(definition, started=False)} if definition.started else {}

        return self._settle(name, decide)

    def move(self, name: str, nodeid: NodeId = 0) -> Operation:
        """Move a service to a node, by default to the best other one. This does not pin the service to that node."""
        target = nodeid
        self._wait_for_report(name, nodeid)

        def decide(view: View) -> Writes:
            nonlocal target
            definition, service, placement = _changeable(view, name), view.service(name), view.placement(name)
            if not definition.started:
                raise Refused("invalid", f"{name} is stopped: run `totemctl service start {name}` first")
            target = nodeid or _successor(view, name)
            if target == (placement.target or service.nodeid):
                return {}
            if target not in placement.candidates:
                raise Refused("invalid", f"cannot move {name} to {_obstacle(service, target)}")
            return _request(view, name, definition, target)

        moving = self._settle(name, decide)

        def pending(view: View) -> str:
            text, service = moving.pending(view), view.service(name)
            if not text and service.nodeid != target:
                raise Refused("failed", f"{summary(service)}; it is not on {_obstacle(service, target)}")
            return text

        return Operation(moving.changed, pending)

    def remove(self, name: str) -> Operation:
        """Delete a stopped service. Do nothing if there is no service of that name."""

        def decide(view: View) -> Writes:
            if name not in view.names:
                return {}
            if view.held(name):
                raise Refused("invalid", f"only a stopped service can be removed, but {summary(view.service(name))}")
            return dict.fromkeys(view.snapshot.versions.keys() & {f"{DEFINITIONS}/{name}", f"{OWNERS}/{name}"})

        return Operation(bool(self._write(decide)))

    def takeover(self, name: str, nodeid: NodeId) -> Operation:
        """Let other nodes take over a highly available service from the failed node `nodeid`.

        The caller must make sure that the service is no longer running on that node.
        """

        def decide(view: View) -> Writes:
            found, path = view.held(name), f"{OWNERS}/{name}"
            if found is None or found.owner.nodeid != nodeid:
                return {}
            if nodeid in view.present.values():
                _changeable(view, name)
                return {}
            owner, reason = (
                replace(found.owner, instance=""),
                f"node {nodeid} was declared powered off by an administrator",
            )
            previous = view.snapshot.versions[path]
            return {path: OwnerRecord(owner, found.terms, previous, reason=reason, request=found.request)}

        return Operation(bool(self._write(decide)), partial(_why_pending, name, 0))

    def drain(self, nodeid: NodeId) -> Operation:
        """Move all services off a node, and keep them off. Raise Refused if a service could run nowhere else."""
        moved: list[str] = []

        def decide(view: View) -> Writes:
            moved[:] = view.owned_by(nodeid)
            policy = view.snapshot.policy
            if nodeid in policy.drained:
                return {}
            for name in moved:
                if _changeable(view, name).started:
                    _successor(view, name)
            return {POLICY: replace(policy, drained=tuple(sorted({*policy.drained, nodeid})))}

        version = self._write(decide)

        def pending(view: View) -> str:
            left = view.owned_by(nodeid)
            texts = [_why_pending(name, 0, view) for name in view.names if name in (*moved, *left)]
            return next(filter(None, texts), f"waiting for {', '.join(left)} to move" if left else "")

        return Operation(bool(version), pending)

    def undrain(self, nodeid: NodeId) -> Operation:
        """Let a drained node run services again. A service moves back to it only if failback is enabled."""

        def decide(view: View) -> Writes:
            policy = view.snapshot.policy
            others = tuple(other for other in policy.drained if other != nodeid)
            return {} if others == policy.drained else {POLICY: replace(policy, drained=others)}

        return Operation(bool(self._write(decide)))

    def maintenance(self, *, on: bool) -> Operation:
        """Turn maintenance mode on or off. While it is on, services stay where they are, even without quorum."""

        def decide(view: View) -> Writes:
            policy = view.snapshot.policy
            same = policy.maintenance == on and POLICY not in view.snapshot.invalid
            return {} if same else {POLICY: replace(policy, maintenance=on)}

        def pending(view: View) -> str:
            if not view.ring.quorate:
                return "waiting for quorum"
            # A member's runner may be reconnecting, and its service is not safe until it is frozen.
            awaited = view.members if on else set(view.present.values())
            for name in view.names:
                found = view.held(name)
                if found and found.owner.nodeid in awaited and (found.terms.mode == FROZEN) != on:
                    return f"waiting for {view.label(found.owner.nodeid)} to {'freeze' if on else 'resume'} {name}"
            return ""

        return Operation(bool(self._write(decide, switches_maintenance=True)), pending)

    def _wait_for_report(self, name: str, nodeid: NodeId) -> None:
        """Wait up to REPORTS_S seconds for member `nodeid` to report whether it can run service `name`.

        The report may still be missing if the node has just booted.
        """
        until = time.monotonic() + REPORTS_S
        while time.monotonic() < until:
            view = self.view()
            expected = view.ring.quorate and nodeid in view.members and name in view.snapshot.definitions
            if not expected or nodeid in view.placement(name).fitness:
                return
            time.sleep(POLL_S)

    def _settle(self, name: str, decide: Callable[[View], Writes]) -> Operation:
        """Submit a change to service `name`. The callback `decide` computes the files to write.

        The returned operation completes when the service is in its requested state, running or stopped.
        """
        version = self._write(decide)
        return Operation(bool(version), partial(_why_pending, name, version))

    def _write(self, decide: Callable[[View], Writes], *, switches_maintenance: bool = False) -> int:
        """Update the replicated files that define the highly available services, in one transaction.

        The callback `decide` gets the current state and returns the files to write. In maintenance mode, the update is
        refused unless `switches_maintenance` is true.

        Return the file system's new version, or 0 if there was nothing to write.
        """
        if "lease_poll" not in self._daemon.welcome.features:
            raise Refused(
                "invalid", "the running daemon is too old for highly available services: upgrade and restart it"
            )
        for _ in range(ATTEMPTS_MAX):
            self._files.barrier()
            view = self.view()
            snapshot, writes = view.snapshot, decide(view)
            if not writes:
                return 0
            if EXPOSED in map(snapshot.invalid.get, (POLICY, *writes)):
                raise Refused("invalid", f"nothing was changed, because a service settings file is unsafe; {EXPOSED}")
            if not switches_maintenance and (snapshot.policy.maintenance or POLICY in snapshot.invalid):
                cause = f"{POLICY} is invalid" if POLICY in snapshot.invalid else "maintenance is on"
                raise Refused("invalid", f"{cause}: run `totemctl service maintenance off` first")
            steps: list[dict[str, object]] = [
                {"do": "directory", "path": one, "may_exist": True} for one in _DIRECTORIES
            ]
            # Every operation rewrites the policy, so two that were decided at the same time conflict.
            for path, document in {POLICY: snapshot.policy, **writes}.items():
                step: dict[str, object] = (
                    {"do": "remove"} if document is None else {"do": "put", "data": encode(document)}
                )
                steps.append({**step, "path": path, "if_version": snapshot.versions.get(path, 0)})
            try:
                # The store accepts `caller` only from root.
                return self._files.change(steps, caller=("root", "root"))
            except Refused as error:
                if error.code == "access":
                    raise Refused("access", "only root may change the cluster's services") from None
                if error.code not in ("conflict", "exists", "not_found"):
                    raise
                conflict = error
        raise conflict


def find_service(view: View, name: str) -> ServiceStatus:
    """Return the state of a service. Raise Refused, listing all services, if there is none of that name."""
    if name not in view.names:
        raise Refused("not_found", f"there is no service {name!r}; known services: {', '.join(view.names) or 'none'}")
    return view.service(name)


def summary(service: ServiceStatus) -> str:
    """Return a service's state and its reason as one line."""
    where = f" on {service.node}" if service.node and service.state in ("running", "starting", "stopping") else ""
    verb = {"failed": "has", "unknown": "is in state"}.get(service.state, "is")
    return f"{service.name} {verb} {service.state}{where}: {service.reason}"


def _validate(view: View, name: str, settings: Definition) -> None:
    try:
        validate_name(name)
        settings.terms.validate()
        decode(Definition, encode(settings))
        view.snapshot.check_room(name, settings.resources)
    except InvalidDocument as error:
        raise Refused("invalid", str(error)) from None
    if unknown := {*settings.prefer, *settings.allow} - {node.nodeid for node in view.nodes}:
        raise Refused("invalid", f"not in this cluster: {view.label(*sorted(unknown))}")
    if settings.allow and (banned := set(settings.prefer) - set(settings.allow)):
        raise Refused(
            "invalid", f"every node in --prefer must also be allowed: add {view.label(*sorted(banned))} to --allow"
        )
    if settings.failback and not settings.prefer:
        raise Refused("invalid", "--failback needs --prefer, which names the nodes to return to")
    fenced = {
        key: one.terms for key, one in {**view.snapshot.definitions, name: settings}.items() if one.terms.watchdog_s
    }
    for (short, terms), (slow, other) in permutations(fenced.items(), 2):
        if name in (short, slow) and terms.watchdog_s < other.stop_s + 1:
            raise Refused(
                "invalid",
                f"the --watchdog timeout of service {short} ({terms.watchdog_s} s) must be "
                f"at least 1 s longer than the --stop-timeout of service {slow} ({other.stop_s:g} s), "
                "or the watchdog, which they share, could reset the host while a service is still stopping",
            )
    for node in view.nodes:
        for address in (node.address, *(link.address for link in node.links)):
            with suppress(ValueError):
                if str(ip_address(address.partition("%")[0])) in settings.resources.exclusive:
                    text = f"{address} is a ring address of {view.label(node.nodeid)}: choose an unused address"
                    raise Refused("invalid", text)


def _changeable(view: View, name: str, despite: str = "") -> Definition:
    """Check that the highly available service `name` may be changed, and return its definition.

    Raise Refused if the service does not exist, or is in one of these states:

    - "blocked": it failed to stop.
    - "lost": its node is gone, and automatic failover is not safe.
    - "invalid": its definition cannot be used.

    Pass "blocked" or "lost" as `despite` to allow that state.
    """
    service = find_service(view, name)
    if service.definition is None or (service.state in _STATES_NEEDING_REPAIR and service.state != despite):
        raise Refused("failed", summary(service))
    return service.definition


def _request(view: View, name: str, definition: Definition, target: NodeId = 0) -> Writes:
    """Build the file update that stores a service's `definition` and asks the nodes to act on it.

    The nodes then reset the service's failure counts. If `target` is given, they also move the service to that node.
    """
    found = view.snapshot.owners.get(name)
    request = max(definition.request, found.request if found else 0) + 1
    return {f"{DEFINITIONS}/{name}": replace(definition, request=request, target=target)}


def _successor(view: View, name: str) -> NodeId:
    """Return the best node to move service `name` to. Raise Refused if no other node can run it."""
    service = view.service(name)
    for nodeid in view.placement(name).candidates:
        if nodeid != service.nodeid:
            return nodeid
    causes = problems(service.nodes) or "the cluster has only one node"
    raise Refused(
        "invalid", f"no other node can run {name} ({causes}); to stop it instead: totemctl service stop {name}"
    )


def _obstacle(service: ServiceStatus, nodeid: NodeId) -> str:
    """Return "NODE: REASON" for an error message that explains why a service is not running on that node."""
    for node in service.nodes:
        if node.nodeid == nodeid:
            hint = f"; `totemctl service start {service.name}` resets the failure counts" if node.failures else ""
            return f"{node.name}: {node.problem or 'it did not take the service over'}{hint}"
    return f"node {nodeid}: it is not known whether that node can run the service"


def _why_pending(name: str, written: int, view: View) -> str:
    """Return why service `name` has not reached its requested state (running or stopped); "" once it has.

    `written` is the replicated file system's version just after the request was stored.
    """
    definition, service, found = _changeable(view, name), view.service(name), view.held(name)
    if not definition.started:
        return "" if service.state == "stopped" else summary(service)
    if any(node.failures and view.snapshot.versions[f"{NODES}/{node.nodeid}"] < written for node in service.nodes):
        return f"waiting for the nodes to reset the failure counts of {name}"
    if service.state == "failed":
        raise Refused("failed", summary(service))
    if found is None or service.state != "running":
        return summary(service)
    placement, owner = view.placement(name), found.owner.nodeid
    done = found.request == definition.request and owner in placement.fitness and not placement.ban(owner)
    return "" if done else f"waiting for {service.node} to finish starting or moving service {name}"
