"""Only a service's own docker container in a slice that a shutdown stops gets an order."""

from types import SimpleNamespace
from typing import NamedTuple

from watching import examined, watched

from totemd.ha import host_files
from totemd.ha.runner import cgroups
from totemd.ha.runner.hazards import docker_slices
from totemd.ha.runner.supervisors import guards
from totemd.ownership.states import State

SCOPES = {
    11: "system.slice/docker-plain.scope",
    12: "apps.slice/docker-own.scope",
    13: "system.slice/system-apps.slice/docker-nested.scope",
    14: "apps.slice/docker-bystander.scope",
}


class Container(NamedTuple):
    pid: int


def test_own_scopes_in_other_slices_are_ordered_once_and_former_ones_are_forgotten(tmp_path, monkeypatch):
    for name in ("RUN", "UNITS", "CLAIMS"):
        monkeypatch.setattr(host_files, name, tmp_path / name)
        (tmp_path / name).mkdir()
    for pid, scope in SCOPES.items():
        (tmp_path / scope).mkdir(parents=True)
        (tmp_path / scope / "cgroup.procs").write_text(f"{pid}\n")
    (host_files.CLAIMS / "web.service").write_text("docker:web\n")
    for unit in ("docker.service", "docker-former.scope"):
        host_files.update(host_files.supervisor_drop_in(unit), "")
    reloads = []
    monkeypatch.setattr(guards, "_reload", reloads.append)
    monkeypatch.setattr(cgroups, "root", lambda: str(tmp_path))
    monkeypatch.setattr(docker_slices.engines, "find", lambda _: SimpleNamespace(guests=map(Container, (11, 12, 13))))
    service = watched("web.service", state=State.RUNNING)
    service.scope.members["web.service"].unit.handover = "it is started with docker"

    for _ in range(2):
        assert not examined(docker_slices.DockerSlices(), service).conditions
    assert {path.stem for path in host_files.UNITS.glob("*.scope.d")} == {"docker-own.scope", "docker-nested.scope"}
    assert f"Before={host_files.SHUTDOWN_UNIT}\n" in host_files.supervisor_drop_in("docker-own.scope").read_text()
    assert reloads == ["docker"]

    # A look that was under way when the last service was removed leaves nothing behind.
    host_files.remove_guard("web.service")
    guards.order_docker_scopes(["docker-own.scope"], existing=["docker-own.scope"])
    assert not list(host_files.UNITS.iterdir())


def test_a_unit_that_starts_its_container_through_a_program_of_its_own_is_examined():
    service = watched("web.service", state=State.RUNNING)
    assert not docker_slices.DockerSlices().concerns(service)
    service.scope.members["web.service"].unit.has_claims = True
    assert docker_slices.DockerSlices().concerns(service)
