"""Refuse an installation that would skip a release, go back too far, or leave the running store unable to start.

Usage: check_upgrade.py NEW PREVIOUS [INSTALLED]

NEW is the version to install, PREVIOUS the release before it, and INSTALLED the version that it replaces.
`make install` and the packages' preinst run this before they change anything.

It asks the running programs itself, and needs only Debian's python3-minimal. The installed totemctl may be damaged,
and is gone when the package replaces `make install`.
"""

from __future__ import annotations

import os
import re
import socket
import struct
import subprocess
import sys
from collections.abc import Callable
from io import BytesIO
from typing import Any, Final, NamedTuple

DAEMON_SOCKET: Final = "/run/totemd/totemd.sock"
WITNESS_SOCKET: Final = "/var/lib/totemd-witness/witness.sock"
COMMITTED_FILE: Final = "/var/lib/totemd/cluster_version"
ANSWER_S: Final = 15.0

_REFUSES_OPEN_RINGS: Final = (0, 7)
_HASH_ONLY: Final = " alone"
_SECAUTH_OFF: Final = r"(?m)^\s*secauth\s*:\s*(off|no|false|0)\s*$"

# The requests in msgpack: protocol/08-native-socket.md, and totemd/witness/control.py.
_HELLO: Final = b"\x81\xa5hello\x82\xa8protocol\x01\xa6client\xa9installer"
_STATUS: Final = b"\x82\xa2id\x01\xa2do\xa6status"
_WITNESS_STATUS: Final = b"\x92\xa6status\x90"

# msgpack's type bytes, with the struct format of the number or the length that follows.
_CONSTANTS: Final = {0xC0: None, 0xC2: False, 0xC3: True}
_NUMBERS: Final = dict(enumerate("fdBHIQbhiq", start=0xCA))
_TEXTS: Final = {0xC4: "B", 0xC5: "H", 0xC6: "I", 0xD9: "B", 0xDA: "H", 0xDB: "I"}
_ARRAYS: Final = {0xDC: "H", 0xDD: "I"}
_MAPS: Final = {0xDE: "H", 0xDF: "I"}


class Refusal(Exception):
    """Why nothing may be installed, and what to do."""


class Program(NamedTuple):
    """A part of the cluster that is running."""

    label: str
    version: str
    is_asked: bool = False
    """Whether this is the program that has answered, on this host."""


def _number(stream: BytesIO, form: str) -> Any:
    layout = struct.Struct(f">{form}")
    return layout.unpack(stream.read(layout.size))[0]


def unpack(stream: BytesIO) -> Any:
    """Decode one value of msgpack. Binary data becomes text."""
    kind = _number(stream, "B")
    if kind < 0x80:
        return kind
    if kind >= 0xE0:
        return kind - 0x100
    if kind in _CONSTANTS:
        return _CONSTANTS[kind]
    if kind in _NUMBERS:
        return _number(stream, _NUMBERS[kind])
    if kind in _MAPS or kind < 0x90:
        count = _number(stream, _MAPS[kind]) if kind in _MAPS else kind - 0x80
        return {unpack(stream): unpack(stream) for _ in range(count)}
    if kind in _ARRAYS or kind < 0xA0:
        count = _number(stream, _ARRAYS[kind]) if kind in _ARRAYS else kind - 0x90
        return [unpack(stream) for _ in range(count)]
    size = kind - 0xA0 if kind < 0xC0 else _number(stream, _TEXTS[kind])
    return stream.read(size).decode(errors="replace")


def _ask(path: str, *requests: bytes) -> list[Any]:
    replies = []
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as incoming:
        connection.settimeout(ANSWER_S)
        connection.connect(path)
        for request in requests:
            connection.sendall(struct.pack(">I", len(request)) + request)
            (size,) = struct.unpack(">I", incoming.read(4))
            replies.append(unpack(BytesIO(incoming.read(size))))
    return replies


def ask_daemon(path: str) -> list[Program]:
    """Return the running programs that the daemon knows of. corosync is left out."""
    _, reply = _ask(path, _HELLO, _STATUS)
    status = reply["ok"]
    programs = [Program("this host's daemon", status["version"], is_asked=True)]
    for part in (status.get("cluster_version") or {}).get("programs", []):
        is_asked = part["part"] == "totemd" and part["nodeid"] == status["nodeid"]
        if part["is_present"] and not is_asked:
            label = f"{part['part']} on {_name(part)}" if part["nodeid"] else "the witness"
            programs.append(Program(label, part["version"]))
    return programs


def _name(node: dict[str, Any]) -> str:
    return node["name"] or f"node {node['nodeid']}"


def ask_witness(path: str) -> list[Program]:
    """Return the witness alone: it does not know the versions of its nodes."""
    ((status, _),) = _ask(path, _WITNESS_STATUS)
    return [Program("this host's witness", status["version"], is_asked=True)]


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        return subprocess.CompletedProcess(command, 127, stdout="")


def _is_running(unit: str) -> bool:
    state = _run("systemctl", "is-active", f"{unit}.service").stdout.strip()
    return state in ("active", "activating", "reloading")


def _daemon_unit() -> str:
    search = _run("grep", "-qs", "totemctl replace-corosync", "/etc/systemd/system/corosync.service")
    return "corosync" if search.returncode == 0 else "totemd"


def _programs_of(unit: str, path: str, ask: Callable[[str], list[Program]], *, is_repair: bool) -> list[Program]:
    try:
        return ask(path)
    except (OSError, struct.error, LookupError, TypeError, ValueError) as error:
        has_no_listener = isinstance(error, (FileNotFoundError, ConnectionRefusedError))
        # A unit whose program is missing restarts for ever. Putting the same release back makes nothing worse.
        if has_no_listener and (is_repair or not _is_running(unit)):
            return []
        raise Refusal(
            f"{unit} is running, but does not answer at {path}, so the cluster's versions are unknown.\n"
            f"Try again later, or stop it first:\n  systemctl stop {unit}"
        ) from None


def _release(version: str) -> tuple[int, int]:
    numbers = re.match(r"([0-9]+)\.([0-9]+)", version)
    return (int(numbers[1]), int(numbers[2])) if numbers else (0, 0)


def _is_skipped(version: str, new: str, previous: str) -> bool:
    """Return whether a release lies between `version` and `new`, in either direction."""
    major, minor = _release(new)
    neighbours = (_release(previous), (major, minor), (major, minor + 1), (major + 1, 0))
    return _release(version) not in neighbours


def _steps_with_all_nodes_stopped(new: str) -> list[str]:
    """Return steps that every release understands. `totemctl cluster shutdown` is not among them."""
    daemon = _daemon_unit()
    is_node = _is_running(daemon)
    units = f"{daemon} totemd-files" if _is_running("totemd-files") or not is_node else daemon
    # Nodes that stop one after another lose quorum, which would kill what still runs on them.
    stops = []
    if _is_running("pacemaker"):
        stops.append("on every node: systemctl {verb} pacemaker")
    if _is_running("totemd-services") or not is_node:
        stops.append("for each service: totemctl service {verb} NAME")
    stops.append("on every node: systemctl {verb} " + units)
    stops.append("on the witness, if there is one: systemctl {verb} totemd-witness")
    return [
        *(step.format(verb="stop") for step in stops),
        f"install {new} on every host",
        *(step.format(verb="start") for step in reversed(stops)),
    ]


def _explain(obstacles: list[Program], new: str, previous: str) -> str:
    lines = [f"installing {new} would skip a release in a running cluster:"]
    lines += [f"  {program.label} runs {program.version}" for program in obstacles]
    if any(_release(program.version) > _release(new) for program in obstacles):
        lines.append("Install the release that they run, or the next one.")
    else:
        lines.append(f"Either upgrade every host to {previous} first, one at a time, and restart its totemd.")
        lines.append("Or stop all nodes, and upgrade them together:")
        lines += [f"  {step}" for step in _steps_with_all_nodes_stopped(new)]
    return "\n".join(lines)


def _check_not_going_back(new: str) -> None:
    try:
        with open(COMMITTED_FILE, encoding="ascii", errors="replace") as file:
            committed = file.readline(16).strip()
    except FileNotFoundError:
        return
    if _release(new) < _release(committed):
        raise Refusal(
            f"the cluster version has risen to {committed}, so this node cannot go back to {new}.\n"
            f"That release cannot read the node's data any more. Keep {committed} or later."
        )


def _unaccepted_configuration(daemon_socket: str) -> dict[str, Any] | None:
    """Return the daemon's configuration if its ring is unencrypted, and its file does not say `secauth: off`."""
    try:
        configuration: dict[str, Any] = _ask(daemon_socket, _HELLO, _STATUS)[1]["ok"]["configuration"]
        if configuration["sealed"] and not configuration["sealed"].endswith(_HASH_ONLY):
            return None
        with open(configuration["file"], encoding="ascii", errors="replace") as file:
            return None if re.search(_SECAUTH_OFF, file.read()) else configuration
    except (OSError, struct.error, LookupError, TypeError, ValueError):
        return None


def _check_ring_is_accepted(new: str, daemon_socket: str) -> None:
    if _release(new) < _REFUSES_OPEN_RINGS or not _is_running("totemd-files"):
        return
    configuration = _unaccepted_configuration(daemon_socket)
    if configuration is None:
        return
    accept = f"on every node, write `secauth: off` in section totem of {configuration['file']}"
    if configuration.get("cluster_id"):
        accept = "run: totemctl cluster config set totem.secauth off"
    raise Refusal(
        f"the ring is not encrypted, so {new} would run neither the shared files nor services.\n"
        'Encrypt it first (see "Unencrypted rings" in docs/upgrade.md). Or, to accept the risk,\n'
        f"{accept}"
    )


def check(new: str, previous: str, installed: str = "") -> str:
    """Raise Refusal, or return a notice, which may be empty."""
    _check_not_going_back(new)
    is_repair = _release(installed) == _release(new)
    daemon_socket = os.environ.get("TOTEMD_SOCKET") or DAEMON_SOCKET
    running = _programs_of(_daemon_unit(), daemon_socket, ask_daemon, is_repair=is_repair)
    running += _programs_of("totemd-witness", WITNESS_SOCKET, ask_witness, is_repair=is_repair)
    _check_ring_is_accepted(new, daemon_socket)
    obstacles = [program for program in running if _is_skipped(program.version, new, previous)]
    # A fix within this host's release makes nothing worse.
    changes_release = any(program.is_asked and _release(program.version) != _release(new) for program in running)
    if obstacles and changes_release:
        raise Refusal(_explain(obstacles, new, previous))
    if installed and not running and _release(installed) < _release(previous):
        return f"this skips a release. Start this host only when no other runs a version before {previous}."
    return ""


def main(new: str, previous: str, installed: str = "") -> int:
    """Return the exit status."""
    # The programs that run here do not belong to another root, even if it shares /run.
    if os.environ.get("DPKG_ROOT") or _run("systemd-detect-virt", "--chroot").returncode == 0:
        return 0
    try:
        notice = check(new, previous, installed)
    except Refusal as refusal:
        print(f"totemd: {refusal}\nNothing was changed.", file=sys.stderr)
        return 1
    if notice:
        print(f"totemd: {notice}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
