"""Refuses a command that would end its own shell, because a stop ends all processes that use a service's mounts."""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress

from totemd.client.errors import Refused
from totemd.errors import printable
from totemd.ha import host_files
from totemd.ha.admin.settings import keeps_running
from totemd.ha.core.model.definitions import Definition, Policy
from totemd.ha.core.model.paths import DEFINITIONS, POLICY
from totemd.ha.status import View
from totemd.host.paths import path_exists
from totemd.host.processes import process_stat
from totemd.ids import NodeId
lazy from totemd.ha.mounts import table, users


def check(name: str, units: Iterable[str]) -> None:
    """Raise Refused if this process or an ancestor uses a mount among these units of a service."""
    for unit in (one for one in units if one.endswith(".mount")):
        path, lineage = table.mount_point(unit), _lineage()
        if found := ", ".join(f"{lineage[pid]} (pid {pid})" for pid in users.using([path], lineage)):
            text = (
                f"nothing was changed: service {name} would unmount {path}, and end your own shell, which uses it: "
                f"{found}. Leave it with `cd /`, also in the shell that ran sudo or su, and close its files"
            )
            raise Refused("invalid", printable(text))


def check_writes(view: View, writes: Mapping[str, object]) -> None:
    """Do the same for the services that these new definitions and this policy would take down on this node."""
    here, policy = view.ring.nodeid, writes.get(POLICY)
    before = set(view.snapshot.policy.drained)
    after = set(policy.drained) if isinstance(policy, Policy) else before
    for name in view.owned_by(here):
        old = view.snapshot.definitions.get(name)
        new = writes.get(f"{DEFINITIONS}/{name}", old)
        if old is None or not isinstance(new, Definition):
            continue
        able = set(view.placement(name).eligibility.candidates)
        moves_soon = _has_better(view, new, able | (before - after)) and not _has_better(view, old, able)
        if moves_soon or here in after - before or _takes_down(view, name, old, new):
            managed = (unit.name for node in view.service(name).nodes if node.nodeid == here for unit in node.units)
            check(name, sorted({*old.resources.units, *managed}))


def _takes_down(view: View, name: str, old: Definition, new: Definition) -> bool:
    """A restart leaves the mounts alone, unless there is nothing else to restart."""
    here = view.ring.nodeid
    return (
        (old.started and not new.started)
        or (new.request != old.request and new.target not in (0, here))
        or (new.allow != old.allow and here not in (new.allow or [here]))
        or (new.restart != old.restart and all(unit.endswith(".mount") for unit in new.resources.units))
        or not keeps_running(view, name, old, new)
    )


def _has_better(view: View, definition: Definition, able: set[NodeId]) -> bool:
    """Return whether the service may move to one of these nodes, for failback or to be apart."""
    here, ranking = view.ring.nodeid, (*definition.prefer, view.ring.nodeid)
    others, partners = (able & view.members).intersection(definition.allow or able) - {here}, set(definition.apart_from)
    if not partners.isdisjoint(view.owned_by(here)) and any(partners.isdisjoint(view.owned_by(one)) for one in others):
        return True
    return definition.failback and not others.isdisjoint(ranking[: ranking.index(here)])


def check_host() -> None:
    """Do the same for all that stops with this host's runner. This needs neither quorum nor the shared files."""
    # A user who cannot read these files cannot stop the runner either.
    with suppress(PermissionError):
        for unit, text in host_files.read_guards(only_visible=True).items():
            name = host_files.guarded_service(text)
            if not path_exists(host_files.ServiceFiles(name).frozen):
                check(name, [unit])


def _lineage() -> dict[int, str]:
    """Return the names of this process and its ancestors, by pid."""
    found: dict[int, str] = {}
    pid = os.getpid()
    with suppress(OSError):
        while pid > 1 and pid not in found:
            stat = process_stat(pid)
            found[pid] = stat.name
            pid = stat.parent
    return found
