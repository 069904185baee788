"""Turns the definition of a container into a command that keeps all its processes in the calling unit's cgroup."""

import hashlib
import os
import re
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, NoReturn

from totemd.errors import OperatorError
from totemd.ha.agents.masking import embedded_passwords, is_password
from totemd.ha.runner.guests import definition
from totemd.host.paths import path_exists

CLEANUP_TIMEOUT_S: Final = 60.0

_NO_SUCH_CONTAINER: Final = 1
_MACHINE_LENGTH_MAX: Final = 12
"""With a longer name, nspawn shortens the names of the host's interfaces in a way that depends on its version."""
_OPTION: Final = re.compile(r"--([a-z][a-z0-9-]*)(?:=(.*))?", re.DOTALL)
_VARIABLE: Final = re.compile(r"(--(?:set)?env=(\w+))=(.*)", re.DOTALL | re.ASCII)
_INHERITS_SINCE: Final = 250
"""The first version of systemd whose nspawn takes a variable without a value from its own environment."""

_PRESET: Final = "the unit sets it"
_ESCAPES: Final = "the container would run outside its unit"
_LINGERS: Final = "its addresses or rules could outlast a kill"
_NSPAWN_REFUSED: Final = {
    **dict.fromkeys(("machine", "keep-unit", "register", "settings", "console"), _PRESET),
    **dict.fromkeys(("slice", "property", "oci-bundle"), _ESCAPES),
    **dict.fromkeys(
        ("network-macvlan", "network-ipvlan", "network-interface", "network-namespace-path", "network-veth-extra"),
        f"{_LINGERS}; use --network-bridge",
    ),
    "port": f"{_LINGERS}; use --network-bridge, or the host's network",
    "ephemeral": "each kill would leave a copy of the root file system behind; use --volatile",
}
_PODMAN_REFUSED: Final = {
    **dict.fromkeys(("name", "rm", "replace", "detach", "cgroups"), _PRESET),
    **dict.fromkeys(("cgroup-parent", "pod", "pod-id-file", "requires", "remote", "url", "connection"), _ESCAPES),
    **dict.fromkeys(
        ("root", "runroot", "tmpdir", "storage-driver"), "the unit could not stop the container; use storage.conf"
    ),
    "restart": "the cluster restarts the container",
    "health-cmd": "podman would run it from another unit; use the service's --check or --check-command",
}


def _parse(
    kind: str, name: str, text: str, refusal: Callable[[str, str], str]
) -> tuple[list[str], set[str], list[str]]:
    """Return a definition's options, their names, and the words that follow them.

    With one word for each option, no knowledge of the program's options is needed to tell where they end.
    """
    options, keys, rest = list[str](), set[str](), list[str]()
    for number, words in definition.lines(kind, name, text):
        where = f"{definition.path_of(kind, name)}, line {number}"
        if not words[0].startswith("-"):
            rest += words
        elif rest:
            raise OperatorError(f"{where}: options must come first, and the command's arguments on its own line")
        elif len(words) > 1 or not (match := _OPTION.fullmatch(words[0])):
            raise OperatorError(f"{where}: write one option on each line, as --name or --name=value")
        elif reason := refusal(match[1], match[2] or ""):
            # All users can read the message, and the value may have a password.
            raise OperatorError(f"{where}: this use of --{match[1][:80]} is not allowed, because {reason}")
        else:
            options.append(words[0])
            keys.add(match[1])
    return options, keys, rest


def _nspawn_refusal(key: str, _value: str) -> str:
    # nspawn accepts abbreviations. --network-veth is an option of its own.
    reasons = (reason for option, reason in _NSPAWN_REFUSED.items() if option.startswith(key))
    return "" if key == "network-veth" else next(reasons, "")


def _podman_refusal(key: str, value: str) -> str:
    if key in ("network", "net") and value not in ("bridge", "host", "none"):
        return f"{_LINGERS}; use bridge, host or none, and the service's --address"
    if key == "sdnotify" and value == "ignore":
        return "the unit waits for the notification"
    return _PODMAN_REFUSED.get(key, "")


def _machine(name: str) -> str:
    machine = f"ha-{name}"
    if len(machine) <= _MACHINE_LENGTH_MAX and re.fullmatch(r"[A-Za-z0-9-]*[A-Za-z0-9]", name):
        return machine
    return f"ha-{hashlib.sha256(name.encode()).hexdigest()}"[:_MACHINE_LENGTH_MAX]


def nspawn_command(name: str, text: str) -> list[str]:
    """Return the command for a definition of the kind "nspawn", or raise OperatorError."""
    options, keys, command = _parse("nspawn", name, text, _nspawn_refusal)
    path = definition.path_of("nspawn", name)
    given = {full for full in ("directory", "image", "boot", "as-pid2") if any(map(full.startswith, keys))}
    if given.isdisjoint(("directory", "image")):
        raise OperatorError(f"{path} names no root file system: add --directory=PATH or --image=PATH")
    if not (command or "boot" in given):
        raise OperatorError(f"{path} has nothing to run: add --boot, or a command on the last line")
    # Without --boot, nspawn's default is SIGKILL. Its stub for --as-pid2 shuts down on the same signal as systemd.
    signal = "SIGTERM" if given.isdisjoint(("boot", "as-pid2")) else "SIGRTMIN+3"
    defaults = [f"--hostname={name.replace('_', '-').rstrip('-')}", f"--kill-signal={signal}"]
    # A last option that lacks its value takes --quiet instead of one that matters.
    fixed = ["--quiet", "--keep-unit", "--register=no", "--settings=no", f"--machine={_machine(name)}"]
    return ["systemd-nspawn", *defaults, *options, *fixed, "--", *command]


def podman_command(name: str, text: str) -> list[str]:
    """Return the command for a definition of the kind "podman", or raise OperatorError."""
    options, _, command = _parse("podman", name, text, _podman_refusal)
    if not command:
        raise OperatorError(f"{definition.path_of('podman', name)} names no image: put it on the last line")
    # The stop timeout is shorter than the unit's.
    defaults = ["--pull=never", "--sdnotify=conmon", "--stop-timeout=80", "--log-driver=passthrough"]
    fixed = ["--quiet", "--cgroups=split", "--no-healthcheck", "--detach", "--rm", f"--name=ha-{name}"]
    # containers.conf could hand the container to a podman service.
    return ["podman", "--remote=false", "run", *defaults, *options, *fixed, "--", *command]


COMMANDS: Final[Mapping[str, Callable[[str, str], list[str]]]] = {"nspawn": nspawn_command, "podman": podman_command}


def start(kind: str, name: str) -> NoReturn:
    """Replace this process with the container's program. Raises OperatorError and OSError."""
    definition.require_service(kind, name)
    command = COMMANDS[kind](name, definition.read(kind, name))
    clean_up(kind, name)
    hidden, passwords = without_passwords(command)
    if passwords and (kind == "podman" or _nspawn_version() >= _INHERITS_SINCE):
        command = hidden
        os.environ.update(passwords)
    os.execvp(command[0], command)


def without_passwords(command: list[str]) -> tuple[list[str], dict[str, str]]:
    """Return a command that inherits the container's passwords, and those variables. All users can read arguments.

    Other variables stay, because one such as PATH or LD_PRELOAD would also act on the engine.
    """
    words = list(command)
    passwords = {}
    for index, word in enumerate(command[: command.index("--")]):
        if found := _VARIABLE.fullmatch(word):
            option, name, value = found.groups()
            if (is_password(name) or embedded_passwords(value)) and not name.lower().endswith("_proxy"):
                words[index] = option
                passwords[name] = value
    return words, passwords


def _nspawn_version() -> int:
    found = re.search(rb"\d+", _run("systemd-nspawn", "--version").stdout)
    return int(found[0]) if found else 0


def clean_up(kind: str, name: str) -> None:
    """Remove what a killed container has left on this host."""
    definition.check_name(name)
    if kind == "podman":
        _remove_from_podman(f"ha-{name}")
        return
    # Unfinished TCP connections keep a dead container's network namespace, and so its address, for minutes.
    for link in (f"ve-{_machine(name)}", f"vb-{_machine(name)}"):
        if path_exists(Path("/sys/class/net", link)):
            _run("ip", "link", "delete", link)


def _remove_from_podman(container: str) -> None:
    # Ours have --rm.
    inspection = _run("podman", "container", "inspect", "--format={{.HostConfig.AutoRemove}}", container, quiet=True)
    auto_remove = inspection.stdout.strip()
    if auto_remove == b"false":
        doubt = "which the cluster has not created"
    elif auto_remove != b"true" and _may_exist(container):
        doubt = "which podman cannot inspect"
    else:
        # Without a container, this removes the storage that a crash has left.
        removal = ("podman", "rm", "--force", "--ignore", "--time=0", container)
        if _run(*removal).returncode:
            # If the container's monitor was killed, podman 5.4 only records the exit at the first attempt.
            _run(*removal)
        return
    print(
        f"keeping the container {container}, {doubt}; "
        f"the service cannot start here until you remove it, or run: podman rename {container} old-{container}",
        flush=True,
    )


def _may_exist(container: str) -> bool:
    return _run("podman", "container", "exists", container).returncode != _NO_SUCH_CONTAINER


def _run(*command: str, quiet: bool = False) -> subprocess.CompletedProcess[bytes]:
    # A failure is in the unit's log. If it matters, the start fails too.
    errors = subprocess.DEVNULL if quiet else None
    try:
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=errors, check=False, timeout=CLEANUP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise OperatorError(f"{' '.join(command)} did not end within {CLEANUP_TIMEOUT_S:g} s") from None
