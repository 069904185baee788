"""Docker containers in a slice that a shutdown stops, and with it the containers, before their services.

By default docker uses system.slice, which never stops. A drop-in for all of docker's scopes would do harm: during
a shutdown, systemd would create no new one until the services have stopped, and `docker run` would hang.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from totemd.ha.core.model.conditions import Condition
from totemd.ha.runner import cgroups
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.ha.runner.supervisors import engines, guards
from totemd.host.paths import find_paths
from totemd.host.processes import cgroup_processes


class DockerSlices(HostSource):
    """Removes the hazard instead of reporting it. If that keeps failing, the services have unwatched:slices."""

    topic = "slices"

    def concerns(self, service: Watched) -> bool:
        hands_over = any(member.unit.handover or member.unit.has_claims for member in service.scope.members.values())
        return service.is_active and (hands_over or bool(service.definition.payloads))

    async def examine(self, services: Sequence[Watched]) -> Mapping[str, list[Condition]]:
        await self.in_thread(_order_own_scopes)
        return {}


def _order_own_scopes() -> None:
    claims = {name for names in guards.read_claims().values() for name in names}
    if guards.Supervisor.DOCKER not in guards.supervisors_of(claims):
        return
    scopes = _endangered_scopes()
    pids = {guest.pid for guest in engines.find(claims).guests} if scopes else set()
    own = [scope.name for scope in scopes if not pids.isdisjoint(cgroup_processes(str(scope)))]
    guards.order_docker_scopes(own, existing={scope.name for scope in scopes})


def _endangered_scopes() -> list[Path]:
    """Return the cgroups of the docker containers in all slices that a shutdown stops."""
    root = Path(cgroups.root())
    scopes: list[Path] = []
    slices = list(find_paths(root, "*.slice"))
    for one in slices:
        slices += find_paths(one, "*.slice")
        if one != root / "system.slice":
            scopes += find_paths(one, "docker-*.scope")
    return scopes


SOURCE: Final = DockerSlices
