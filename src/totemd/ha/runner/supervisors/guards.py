"""Installs guard.sh, its claims, and the files through which the supervisors run it. Everything here blocks."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from enum import StrEnum
from functools import cache, lru_cache
from pathlib import Path
from stat import S_IMODE
from typing import Final

from totemd.errors import OperatorError
from totemd.ha import holds, host_files, programs
from totemd.ha.core.model.payload_names import PayloadKind, PayloadName, parse_valid
from totemd.ha.runner.supervisors import migrations
from totemd.ha.runner.supervisors.state_files import stamp, text_of
from totemd.host.paths import find_paths, path_exists

RELOAD_S: Final = 60.0
TRIAL_S: Final = 3.0

_PRIVATE: Final = 0o700
_HEADING: Final = (
    "# totemd-services has installed this, so that only a service's owner runs its containers and guests.\n"
)
# At a shutdown, the runner must stop a service before its supervisor goes, or saves the guest for the next boot.
_ORDER: Final = f"{_HEADING}[Unit]\nBefore=totemd-services-shutdown.service\n"
_RELOAD_SYSTEMD: Final = ("systemctl", "daemon-reload")
_LIBVIRT_DAEMONS: Final = ("libvirtd.service", "virtqemud.service")
# The drop-ins of these names apply to all scopes whose names begin so, including libpod-conmon-*.scope.
_PODMAN_SCOPES: Final = "libpod-.scope"
_LIBVIRT_SCOPES: Final = "machine-.scope"


class Supervisor(StrEnum):
    """The values are those of guard.sh."""

    DOCKER = "docker"
    PODMAN = "podman"
    LIBVIRT = "libvirt"


def supervisors_of(names: Iterable[PayloadName]) -> list[Supervisor]:
    """Return the supervisors that could run one of these payloads."""
    kinds = {name.kind for name in names}
    if PayloadKind.COMPOSE in kinds:
        kinds.remove(PayloadKind.COMPOSE)
        kinds.add(PayloadKind.DOCKER)
        # Its guard replaces the commands of a unit, which a host without podman does not need.
        if programs.is_installed("podman"):
            kinds.add(PayloadKind.PODMAN)
    return sorted(map(Supervisor, kinds))


@cache
def script() -> str:
    return Path(__file__).with_name("guard.sh").read_text()


def service_of(unit: str) -> str:
    """Return the service whose guard a unit has, or ""."""
    with suppress(FileNotFoundError):
        return host_files.guarded_service(host_files.guard_path(unit).read_text(errors="replace"))
    return ""


def has_started(service: str) -> bool:
    """Return whether a runner has started a service here, and has yet to verify its stop."""
    return path_exists(host_files.ServiceFiles(service).environment)


def read_claims() -> Mapping[str, frozenset[PayloadName]]:
    """Return the installed claims of all units."""
    with host_files.SUPERVISOR_LOCK:
        # The files are replaced by renaming, which changes their directory.
        return _claims_at(stamp(host_files.CLAIMS))


@lru_cache(1)
def _claims_at(_stamp: object) -> Mapping[str, frozenset[PayloadName]]:
    return _read_claim_files()


def _read_claim_files() -> Mapping[str, frozenset[PayloadName]]:
    claims = {}
    with suppress(FileNotFoundError):
        for file in host_files.CLAIMS.iterdir():
            if not file.name.startswith("."):
                claims[file.name] = frozenset(parse_valid(map(migrations.name_in, text_of(file).splitlines())))
    return claims


def install(claims: Mapping[str, Collection[PayloadName]]) -> None:
    """Put these units' claims into effect, so that they outlast a power cut. Raises OSError."""
    with host_files.SUPERVISOR_LOCK:
        # A unit may have left its service in the meantime.
        claims = {unit: names for unit, names in claims.items() if service_of(unit)}
        supervisors = supervisors_of(name for names in claims.values() for name in names)
        if supervisors:
            _install_script()
        _hold_dropped_names(claims)
        # A claim that passes to another unit must not lapse in between.
        for unit in sorted(claims, key=lambda unit: not claims[unit]):
            _write_claims(unit, claims[unit])
        _end_held_claims({name for names in claims.values() for name in names})
        for supervisor in supervisors:
            _write(supervisor, _files(supervisor))
    for supervisor in supervisors:
        _load_changes(supervisor)


def _hold_dropped_names(claims: Mapping[str, Collection[PayloadName]]) -> None:
    """Pass the names that no service keeps to a held stand-in unit, or each host's next boot may start them."""
    installed = _claims_at(stamp(host_files.CLAIMS))
    for unit, names in claims.items():
        dropped = set(installed.get(unit, ())).difference(names)
        for other, kept in {**installed, **claims}.items() if dropped else ():
            if service_of(other):
                dropped = {name for name in dropped if not any(one.covers(name) for one in kept)}
        if dropped:
            service = service_of(unit)
            stand_in = f"totemd-former-payloads-{service}.service"
            if host_files.holds_of(stand_in):
                dropped |= _read_claim_files().get(stand_in, set())
            _write_claims(stand_in, dropped)
            holds.hold(service, stand_in)


def _end_held_claims(taken: Collection[PayloadName]) -> None:
    """A unit that has left its service must not block the payloads that a service names again."""
    for unit, names in _claims_at(stamp(host_files.CLAIMS)).items():
        rest = [name for name in names if not any(one.covers(name) for one in taken)]
        if len(rest) < len(names) and not service_of(unit):
            _write_claims(unit, rest)


def _install_script() -> None:
    host_files.CLAIMS.mkdir(mode=_PRIVATE, parents=True, exist_ok=True)
    # Even a chmod without effect would change the directory's stamp.
    if S_IMODE(host_files.CLAIMS.stat().st_mode) != _PRIVATE:
        host_files.CLAIMS.chmod(_PRIVATE)
    if text_of(_script_path()) != script():
        # The script serves all services, so it must first be able to read what an earlier release has claimed.
        for unit, names in _read_claim_files().items():
            _write_claims(unit, names)
        host_files.update(_script_path(), script(), durably=True)


def _write_claims(unit: str, names: Collection[PayloadName]) -> None:
    if not names:
        (host_files.CLAIMS / unit).unlink(missing_ok=True)
        return
    lines = list(map(str, names))
    # Release 0.6 reads this; it goes with the next release.
    lines += (migrations.as_patterns(engine, name) for name in names for engine in supervisors_of([name]))
    host_files.update(host_files.CLAIMS / unit, "".join(f"{line}\n" for line in sorted(lines)), durably=True)


def selected(supervisor: Supervisor, unit: str) -> programs.Outcome:
    """Have the installed guard list what it would keep from starting for a unit. Raises OSError and OperatorError."""
    return programs.run(["/bin/sh", str(_script_path()), "try", supervisor, unit], TRIAL_S)


def order_docker_scopes(scopes: Collection[str], existing: Collection[str]) -> None:
    """Make a shutdown stop these scopes after the services, and forget those that no longer exist. Raises OSError."""
    drop_in = host_files.supervisor_drop_in
    with host_files.SUPERVISOR_LOCK:
        for path in list(find_paths(host_files.UNITS, f"docker-*.scope.d/{host_files.SUPERVISOR_DROP_IN}")):
            if path.parent.stem not in existing:
                host_files.remove_drop_in(path)
        # The last service may have been removed in the meantime.
        if path_exists(drop_in("docker.service")):
            _write(Supervisor.DOCKER, {drop_in(scope): _ORDER for scope in scopes})
    if scopes:
        _load_changes(Supervisor.DOCKER)


def _load_changes(supervisor: Supervisor) -> None:
    if path_exists(_reload_mark(supervisor)):
        _reload(supervisor)
        _reload_mark(supervisor).unlink(missing_ok=True)


def _script_path() -> Path:
    return host_files.CLAIMS.with_name("guard.sh")


def _reload_mark(supervisor: Supervisor) -> Path:
    """Return the file that exists until a change has been loaded. A runner may die in between."""
    return host_files.RUN / f"{supervisor}.reload"


def _files(supervisor: Supervisor) -> dict[Path, str]:
    drop_in = host_files.supervisor_drop_in
    # The purge of a release without these guards deletes only the script.
    call = f"test ! -e {_script_path()} || exec /bin/sh {_script_path()} {supervisor}"
    if supervisor is Supervisor.DOCKER:
        return {drop_in("docker.service"): f"{_ORDER}[Service]\nExecStartPre=/bin/sh -c '{call}'\n"}
    if supervisor is Supervisor.PODMAN:
        call += "; exec podman start --all --filter restart-policy=always"
        restart = f"{_ORDER}[Service]\nExecStart=\nExecStart=/bin/sh -c '{call}'\n"
        return {drop_in("podman-restart.service"): restart, drop_in(_PODMAN_SCOPES): _ORDER}
    files = {drop_in(unit): _ORDER for unit in (*_LIBVIRT_DAEMONS, _LIBVIRT_SCOPES)}
    files[drop_in("libvirt-guests.service")] = f"{_ORDER}[Service]\nExecStartPre=/bin/sh -c '{call}-guests'\n"
    files[host_files.LIBVIRT_HOOK] = f'#!/bin/sh\n{_HEADING}{call} "$@"\n'
    return files


def _write(supervisor: Supervisor, files: Mapping[Path, str]) -> None:
    for path, text in files.items():
        if not path_exists(path) or path.read_text(errors="replace") != text:
            _reload_mark(supervisor).touch()
            path.parent.mkdir(parents=True, exist_ok=True)
            host_files.update(path, text, durably=True, executable=path == host_files.LIBVIRT_HOOK)


def _reload(supervisor: Supervisor) -> None:
    commands: list[tuple[str, ...]] = [_RELOAD_SYSTEMD]
    try:
        # libvirt looks for hooks only at its start, and at a reload.
        for daemon in _LIBVIRT_DAEMONS if supervisor is Supervisor.LIBVIRT else ():
            if programs.run(["systemctl", "is-active", daemon], RELOAD_S).output.startswith("activ"):
                commands.append(("systemctl", "reload", daemon))
        for words in commands:
            outcome = programs.run(words, RELOAD_S)
            if outcome.status:
                raise OSError(f"`{' '.join(words)}` has failed: {outcome.errors.strip()}")
    except OperatorError as error:
        raise OSError(str(error)) from None
