"""Lists and ends the containers and guests on this host. Everything here blocks.

They outlive dockerd and libvirtd, and a question would start these daemons. So their state files are read instead.
"""

import json
import os
import re
import signal
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from threading import Event
from typing import Final, NamedTuple

from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.core.model.payload_names import PayloadKind, PayloadName, parse_valid
from totemd.ha.runner import cgroups
from totemd.ha.runner.supervisors import guards, podman
from totemd.ha.runner.supervisors.guards import Supervisor
from totemd.ha.runner.supervisors.podman_store import Trace, kill_remains
from totemd.ha.runner.supervisors.state_files import names_in, stamp, text_of

ANSWER_S: Final = 20.0
KILL_S: Final = 3.0
"""How long a supervisor gets to kill, before the process gets the signal directly."""
DOCKER_PID: Final = Path("/run/docker.pid")
LIBVIRT_RUN: Final = Path("/run/libvirt/qemu")
LIBVIRT_SAVES: Final = Path("/var/lib/libvirt/qemu/save")
_CLIENTS: Final = {
    Supervisor.DOCKER: ("docker", "--host=unix:///run/docker.sock"),
    Supervisor.PODMAN: ("podman",),
    Supervisor.LIBVIRT: ("virsh", "--connect=qemu:///system"),
}


class Guest(NamedTuple):
    """A container, or a guest of libvirt that is running or saved."""

    supervisor: Supervisor
    name: str
    names: tuple[PayloadName, ...]
    """The values of --payload that are known to select it, the one to suggest first."""
    is_active: bool
    pid: int = 0
    """The main process, or 0 if there is none."""
    may_resume: bool = False
    """Whether a dockerd that has passed its guard, and is still starting, may run it."""
    id: str = ""
    """A container's full id, or a running guest's UUID."""
    trace: Trace = Trace()

    @property
    def has_process(self) -> bool:
        """Whether the kernel shows anything of it."""
        return bool(self.pid) or self.trace != Trace()

    def is_among(self, claims: Collection[PayloadName]) -> bool:
        return any(name in claims for name in self.names)

    def __str__(self) -> str:
        kind = "guest" if self.supervisor is Supervisor.LIBVIRT else "container"
        return f"the {self.supervisor} {kind} {self.name}"


class Found(NamedTuple):
    """What some claims cover."""

    guests: list[Guest]
    silent: set[Supervisor]
    """The supervisors that owe an answer. Names and processes are known without one."""
    is_incomplete: bool
    """See `podman.Containers`."""


def find(claims: Collection[PayloadName]) -> Found:
    """Return what these claims cover, running or not. Raises OSError and OperatorError."""
    guests: list[Guest] = []
    of_podman = podman.Containers([], is_silent=False, is_incomplete=False)
    for supervisor in guards.supervisors_of(claims):
        with _known_format(supervisor):
            if supervisor is Supervisor.DOCKER:
                guests += _of_docker(claims)
            elif supervisor is Supervisor.LIBVIRT:
                guests += (guest for guest in _of_libvirt() if guest.is_among(claims))
            else:
                of_podman = podman.find(claims)
                guests += map(_from_podman, of_podman.found)
    return Found(guests, {Supervisor.PODMAN} if of_podman.is_silent else set(), of_podman.is_incomplete)


def running() -> list[Guest]:
    """Return everybody's running containers and guests, without asking an engine. Raises OSError and OperatorError."""
    with _known_format(Supervisor.DOCKER):
        guests = list(_of_docker(None))
    with _known_format(Supervisor.LIBVIRT):
        guests += _of_libvirt()
    with _known_format(Supervisor.PODMAN):
        guests += map(_from_podman, podman.running())
    return [guest for guest in guests if guest.pid]


@contextmanager
def _known_format(supervisor: Supervisor) -> Iterator[None]:
    try:
        yield
    except ValueError, LookupError, TypeError, AttributeError:
        raise OperatorError(f"the state of {supervisor} has an unknown format") from None


def _output(*words: str) -> str:
    outcome = programs.run(words, ANSWER_S)
    if outcome.status:
        raise OperatorError(f"`{' '.join(words[:2])}` has failed: {outcome.errors.strip()}")
    return outcome.output


def _dockerd() -> int:
    pid = int(text_of(DOCKER_PID) or 0)
    return pid if cgroups.start_time(pid) else 0


def is_docker_starting() -> bool:
    return programs.run(["systemctl", "is-active", "docker.service"], ANSWER_S).output.strip() == "activating"


@lru_cache(1)
def _docker_roots(_daemon: int) -> set[Path]:
    """Ask the guard, so that a container which it would overlook is not found here either, and causes a warning."""
    return {Path(line).resolve() for line in _output("sh", "-c", guards.script(), "sh", "docker-roots").splitlines()}


class _DockerFiles:
    """The state files of one docker container. Raises ValueError if dockerd cannot load them either."""

    def __init__(self, directory: str) -> None:
        # dockerd writes both files together.
        self.stamp = stamp(f"{directory}/config.v2.json")
        config = text_of(f"{directory}/config.v2.json")
        host_config = text_of(f"{directory}/hostconfig.json")
        self.config = json.loads(config)
        labels = self.config.get("Config", {}).get("Labels") or {}
        project = f"compose:{labels.get('com.docker.compose.project', '')}"
        service = f"{project}/{labels.get('com.docker.compose.service', '')}"
        self.name: str = self.config["Name"].removeprefix("/")
        in_project = [service, project] if podman.BY_COMPOSE in labels else []
        self.names = tuple(parse_valid([*in_project, f"docker:{self.name}"]))
        self.restarts = True
        with suppress(ValueError, LookupError, TypeError):
            self.restarts = json.loads(host_config)["RestartPolicy"]["Name"] not in ("", "no")


_DOCKER_FILES: Final[dict[Path, dict[str, _DockerFiles]]] = {}
"""By data root and id, the files as last read. A thread replaces a root's entry as a whole."""


def _docker_files(root: Path) -> dict[str, _DockerFiles]:
    earlier = _DOCKER_FILES.get(root, {})
    current = {}
    for container in names_in(root / "containers"):
        directory = f"{root}/containers/{container}"
        if container in earlier and earlier[container].stamp == stamp(f"{directory}/config.v2.json"):
            current[container] = earlier[container]
        else:
            with suppress(ValueError):
                current[container] = _DockerFiles(directory)
    _DOCKER_FILES[root] = current
    return current


def _of_docker(claims: Collection[PayloadName] | None) -> Iterator[Guest]:
    """Yield the containers that the claims cover, or all."""
    daemon = _dockerd()
    roots = sorted(_docker_roots(daemon))
    roots += [root / name for root in roots for name in names_in(root) if "." in name]
    # A former data root may say "running" for good. dockerd maps a database of the root that it uses.
    mappings = ""
    with suppress(PermissionError):
        mappings = text_of(f"/proc/{daemon}/maps")
    used_roots = [root for root in roots if f" {root}/volumes/metadata.db\n" in mappings] or roots
    for root in roots:
        for container, files in _docker_files(root).items():
            if claims is None or any(name in claims for name in files.names):
                yield _from_docker(container, files, has_daemon=bool(daemon), is_in_use=root in used_roots)


def _from_docker(container: str, files: _DockerFiles, *, has_daemon: bool, is_in_use: bool) -> Guest:
    state = files.config["State"]
    has_process = container in text_of(f"/proc/{state['Pid']}/cgroup")
    pid = state["Pid"] if has_process else 0
    is_armed = files.config.get("HasBeenStartedBefore", False) and is_in_use
    # Until dockerd has noted a stop, it may start a new process. After a power cut, the file is out of date.
    may_restart = bool(has_daemon and is_armed and files.restarts and state["Running"])
    is_active = has_process or may_restart
    return Guest(Supervisor.DOCKER, files.name, files.names, is_active, pid, may_resume=is_armed, id=container)


def _from_podman(container: podman.Container) -> Guest:
    trace = container.trace
    is_active = bool(container.pid or trace.cgroup or trace.monitor)
    name = container.name
    return Guest(Supervisor.PODMAN, name, container.names, is_active, container.pid, id=container.id, trace=trace)


def _of_libvirt() -> Iterator[Guest]:
    for file in (directory / name for directory in (LIBVIRT_RUN, LIBVIRT_SAVES) for name in names_in(directory)):
        name = file.stem
        guest = Guest(Supervisor.LIBVIRT, name, (PayloadName(PayloadKind.LIBVIRT, name),), is_active=False)
        if file.suffix == ".save":
            yield guest
        elif file.suffix == ".pid":
            pid = int(text_of(file) or 0)
            arguments = text_of(f"/proc/{pid}/cmdline")
            # QEMU doubles a comma in the name. A single one begins a further option, if there is any.
            if re.search(rf"\0guest={re.escape(name.replace(',', ',,'))}(\0|,(?!,))", arguments):
                uuid = re.search(r"\0-uuid\0([0-9a-f-]+)", arguments)
                yield guest._replace(is_active=True, pid=pid, id=uuid[1] if uuid else "")


def request_stop(guest: Guest, timeout_s: float, cancel: Event) -> None:
    """Begin a clean stop. Only a later listing tells whether it has worked."""
    verb = "shutdown" if guest.supervisor is Supervisor.LIBVIRT else "stop"
    if guest.supervisor is not Supervisor.DOCKER or _dockerd():
        _order(guest, [verb], timeout_s, cancel)
    elif guest.pid:
        with suppress(ProcessLookupError):
            os.kill(guest.pid, signal.SIGTERM)


def kill(guest: Guest) -> None:
    """End a guest at once. Its supervisor is asked first, because it would answer a mere signal with a restart."""
    started = cgroups.start_time(guest.pid)
    words = ["destroy"] if guest.supervisor is Supervisor.LIBVIRT else ["stop", "-t", "0"]
    has_obeyed = False
    if guest.supervisor is not Supervisor.DOCKER or _dockerd():
        has_obeyed = _order(guest, words, KILL_S, None)
    has_survived = bool(started) and cgroups.start_time(guest.pid) == started
    if has_survived:
        cgroups.kill_processes([guest.pid])
    if has_survived or not (has_obeyed and started):
        kill_remains(guest.trace)


def _order(guest: Guest, words: Sequence[str], timeout_s: float, cancel: Event | None) -> bool:
    """Return whether the supervisor has reported success."""
    # virsh would take a name such as 7 for the id of another guest.
    target = guest.id if guest.supervisor is Supervisor.LIBVIRT and guest.id else guest.name
    with suppress(OperatorError, OSError):
        return not programs.run([*_CLIENTS[guest.supervisor], *words, "--", target], timeout_s, stop=cancel).status
    return False
