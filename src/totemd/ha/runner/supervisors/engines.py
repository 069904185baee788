"""Lists and ends the containers and guests on this host. Everything here blocks.

They outlive dockerd and libvirtd, and a question would start these daemons. So their state files are read instead.
"""

import json
import os
import re
import shutil
import signal
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from threading import Event
from typing import Final, NamedTuple

from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.runner import cgroups
from totemd.ha.runner.supervisors import guards
from totemd.ha.runner.supervisors.claims import GENERATED_NAME, Supervisor

ANSWER_S: Final = 20.0
KILL_S: Final = 3.0
"""How long a supervisor gets to kill, before the process gets the signal directly."""
DOCKER_PID: Final = Path("/run/docker.pid")
LIBVIRT_RUN: Final = Path("/run/libvirt/qemu")
LIBVIRT_SAVES: Final = Path("/var/lib/libvirt/qemu/save")


class Guest(NamedTuple):
    """A container, or a guest of libvirt that is running or saved."""

    supervisor: Supervisor
    name: str
    description: str
    """What claims are matched against."""
    is_active: bool
    pid: int = 0
    """The main process, or 0 if there is none."""
    may_resume: bool = False
    """Whether a dockerd that has passed its guard, and is still starting, may run it."""

    def __str__(self) -> str:
        kind = "guest" if self.supervisor is Supervisor.LIBVIRT else "container"
        return f"the {self.supervisor} {kind} {self.name}"


def guests(supervisor: Supervisor) -> list[Guest]:
    """Raises OperatorError if the supervisor gives no usable answer, or OSError."""
    lister = {Supervisor.DOCKER: _of_docker, Supervisor.PODMAN: _of_podman, Supervisor.LIBVIRT: _of_libvirt}
    try:
        return list(lister[supervisor]())
    except (ValueError, LookupError, TypeError):
        raise OperatorError(f"the state of {supervisor} has an unknown format") from None


def _text(path: str | Path) -> str:
    with suppress(FileNotFoundError, NotADirectoryError, ProcessLookupError):
        return Path(path).read_text(errors="replace")
    return ""


def _entries(directory: Path) -> list[Path]:
    """Unlike `glob`, this does not hide errors."""
    with suppress(FileNotFoundError, NotADirectoryError):
        return sorted(directory.iterdir())
    return []


def _output(*words: str) -> str:
    outcome = programs.run(words, ANSWER_S)
    if outcome.status:
        raise OperatorError(f"`{' '.join(words[:2])}` has failed: {outcome.errors.strip()}")
    return outcome.output


def _dockerd() -> int:
    pid = int(_text(DOCKER_PID) or 0)
    return pid if cgroups.start_time(pid) else 0


def is_docker_starting() -> bool:
    return programs.run(["systemctl", "is-active", "docker.service"], ANSWER_S).output.strip() == "activating"


@lru_cache(1)
def _docker_roots(_daemon: int) -> set[Path]:
    """Ask the guard, so that a container which it would overlook is not found here either, and causes a warning."""
    return {Path(line).resolve() for line in _output("sh", "-c", guards.script(), "sh", "docker-roots").splitlines()}


def _of_docker() -> Iterator[Guest]:
    daemon = _dockerd()
    roots = sorted(_docker_roots(daemon))
    remapped = [entry for root in roots for entry in _entries(root) if "." in entry.name]
    roots += remapped
    # A former data root may say "running" for good. dockerd maps a database of the root that it uses.
    mappings = ""
    with suppress(PermissionError):
        mappings = _text(f"/proc/{daemon}/maps")
    used_roots = [root for root in roots if f" {root}/volumes/metadata.db\n" in mappings] or roots
    for directory in (entry for root in roots for entry in _entries(root / "containers")):
        description = _text(directory / "config.v2.json")
        try:
            config = json.loads(description)
        except ValueError:
            # dockerd cannot load such a container either.
            continue
        description += _text(directory / "hostconfig.json")
        state = config["State"]
        has_process = directory.name in _text(f"/proc/{state['Pid']}/cgroup")
        is_armed = config.get("HasBeenStartedBefore", False) and directory.parents[1] in used_roots
        # This includes the pause before a restart. After a power cut, the file is out of date.
        is_supervised = bool(daemon and is_armed and state["Running"])
        pid = state["Pid"] if has_process else 0
        name = config["Name"].removeprefix("/")
        yield Guest(Supervisor.DOCKER, name, description, has_process or is_supervised, pid, is_armed)


def _of_podman() -> Iterator[Guest]:
    if not shutil.which("podman"):
        return
    for container in json.loads(_output("podman", "ps", "--all", "--format=json")):
        name = container["Names"][0]
        labels = json.dumps(container["Labels"], ensure_ascii=False, separators=(",", ":"))
        pid = container["Pid"]
        # podman does not learn of an exit once its monitor has been killed with the unit.
        is_active = container["State"] in ("running", "paused", "stopping") and bool(cgroups.start_time(pid))
        has_process = container["Id"] in _text(f"/proc/{pid}/cgroup")
        description = f'"Name":"/{name}" {labels}'
        if re.match(GENERATED_NAME, description):
            description += f' "CreateCommand":{_create_command(container["Id"])}'
        yield Guest(Supervisor.PODMAN, name, description, is_active or has_process, pid if has_process else 0)


@lru_cache(1024)
def _create_command(container: str) -> str:
    try:
        return _output("podman", "container", "inspect", "--format={{json .Config.CreateCommand}}", container).strip()
    except OperatorError:
        is_removed = programs.run(["podman", "container", "exists", container], ANSWER_S).status == 1
        if not is_removed:
            raise
    return "null"


def _of_libvirt() -> Iterator[Guest]:
    for file in (*_entries(LIBVIRT_RUN), *_entries(LIBVIRT_SAVES)):
        name = file.stem
        description = f'"Name":"/{name}"'
        if file.suffix == ".save":
            yield Guest(Supervisor.LIBVIRT, name, description, is_active=False)
        elif file.suffix == ".pid":
            pid = int(_text(file) or 0)
            if f"\0guest={name.replace(',', ',,')}," in _text(f"/proc/{pid}/cmdline"):
                yield Guest(Supervisor.LIBVIRT, name, description, is_active=True, pid=pid)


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
    if guest.supervisor is not Supervisor.DOCKER or _dockerd():
        _order(guest, words, KILL_S, None)
    if started and cgroups.start_time(guest.pid) == started:
        cgroups.kill_processes([guest.pid])


def _order(guest: Guest, words: Sequence[str], timeout_s: float, cancel: Event | None) -> None:
    client = {
        Supervisor.DOCKER: ["docker", "--host=unix:///run/docker.sock"],
        Supervisor.PODMAN: ["podman"],
        Supervisor.LIBVIRT: ["virsh", "--connect=qemu:///system"],
    }
    with suppress(OperatorError, OSError):
        programs.run([*client[guest.supervisor], *words, "--", guest.name], timeout_s, stop=cancel)
