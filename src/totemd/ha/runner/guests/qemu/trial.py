"""Tries whether this host can start a guest that may be running on another one.

QEMU starts as for an incoming migration, builds the machine, and is ended. In that mode it neither locks nor writes
the disks, and with auto-read-only it opens them only for reading. Its other outputs go to a scratch directory, and
what would disturb a device or another program is left out.
"""

import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.runner.guests.qemu import accelerator, blueprint, options
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.record import record

ANSWER_S: Final = 15.0

_SWITCH: Final = re.compile(r'\b(prealloc|mem-lock|snapshot|wait)(=|":\s*)(?:on|yes|true)\b')


@record
class Provided:
    """What the guest's service brings along, and a standby therefore lacks."""

    mounts: tuple[str, ...] = ()
    """Each ends with a slash."""
    addresses: tuple[str, ...] = ()
    has_helpers: bool = False
    """Whether other programs start before QEMU. They may create anything."""


def circumstances(wanted: Settings) -> object:
    """Return a value that changes with the usual causes of a failed trial. It is much cheaper than one."""
    text = ",".join([wanted.state_directory, *wanted.command, *(cd.image for cd in wanted.hardware.media)])
    programs = (shutil.which(wanted.command[0]) or "", "/etc/qemu/bridge.conf")
    return (
        wanted,
        [os.stat(path).st_ctime_ns for path in programs if os.path.exists(path)],
        [os.path.exists(path) for path in (accelerator.DEVICE, *re.findall(f"/{options.VALUE}", text))],
        [name for _, name in socket.if_nameindex() if name in text],
    )


def run(directory: Path, wanted: Settings, provided: Provided) -> tuple[int, ...]:
    """Return QEMU's version, or raise OperatorError or OSError. `directory` is the unit's runtime directory."""
    wanted.check_host(provided.mounts)
    wanted = blueprint.resolved(wanted)
    scratch = directory.with_name(f"{directory.name}.trial")
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir(0o700)
    try:
        is_opaque = provided.has_helpers or any(map(wanted.names, ("-readconfig", *provided.addresses)))
        # /var/run is a link to /run.
        absent = (f"{directory}/", f"/var{directory}/", *provided.mounts)
        rewriter = Rewriter(scratch, ("/",) if is_opaque else absent)
        command = [wanted.command[0], *rewriter.arguments(wanted.command[1:])]
        version = None if is_opaque else build_machine(scratch, command, provided.mounts, wanted)
        return version or _parse_options(command)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def build_machine(
    scratch: Path, command: Sequence[str], mounts: Sequence[str], wanted: Settings
) -> tuple[int, ...] | None:
    """Return QEMU's version, or None if it needs one of the `mounts`. Raise OperatorError with its complaint."""
    with (scratch / "log").open("w+b") as log, closing(Qemu.launch(scratch, command, incoming=True, log=log)) as qemu:
        try:
            qemu.silence_s = ANSWER_S
            # It must not inherit the runner's priority, or its protection from the OOM killer.
            with suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, qemu.pid, 0)
                Path(f"/proc/{qemu.pid}/oom_score_adj").write_text("1000")
            if fault := blueprint.mismatch(qemu, wanted):
                raise OperatorError(fault)
            return qemu.version()
        except QemuError as error:
            log.seek(0)
            complaint = options.complaint(command, log.read(1 << 16))
            if any(mount in complaint for mount in mounts):
                return None
            raise OperatorError(complaint or str(error)) from None
        finally:
            qemu.end()
            os.waitpid(qemu.pid, 0)


def _parse_options(command: Sequence[str]) -> tuple[int, ...]:
    try:
        done = subprocess.run([*command, "-version"], input=b"", capture_output=True, timeout=ANSWER_S, check=False)
    except subprocess.TimeoutExpired:
        raise OperatorError(f"QEMU has not answered for {ANSWER_S:g} s") from None
    if not (found := re.search(rb"version (\d+)\.(\d+)", done.stdout)):
        raise OperatorError(options.complaint(command, done.stderr) or "QEMU has exited")
    return int(found[1]), int(found[2])


class Rewriter:
    """Makes QEMU's arguments harmless. Nothing below the paths in `absent` needs to exist."""

    def __init__(self, scratch: Path, absent: tuple[str, ...]) -> None:
        self._absent = absent
        self._names = (f"{scratch}/{number}" for number in count())

    def arguments(self, words: Sequence[str]) -> Iterator[str]:
        """Yield the trial's arguments. Raise OperatorError if a path that they no longer name is missing."""
        for option in options.split(words):
            if option.name in ("mem-prealloc", "snapshot"):
                continue
            if option.value is None:
                yield option.word
            elif (value := self._value(option.name, option.value)) is not None:
                yield from (option.word, value)

    def _value(self, option: str, value: str) -> str | None:
        value = _SWITCH.sub(lambda match: f"{match[1]}{match[2]}{'off' if match[2] == '=' else 'false'}", value)
        if options.is_exclusive(option, value):
            return None
        if option in ("drive", "blockdev"):
            return self._disk(option, value)
        if option in ("netdev", "nic", "net"):
            return self._network(option, value)
        if option in ("D", "mem-path", "dump-vmstate"):
            return self._divert(value)
        if option in options.CHARACTER_DEVICES and options.PEER.search(value):
            if not options.SERVER.search(value):
                return options.with_backend("null", value, "id|mux")
            value += ",wait=off"
        if option in options.WRITERS or (option == "object" and re.search("filter-dump|memory-backend-file", value)):
            return options.OUTPUT.sub(lambda match: match[1] + self._divert(match[2]), value)
        return value

    def _disk(self, option: str, value: str) -> str:
        value = re.sub(r'(auto-read-only(?:=|":\s*))\w+', r"\1true", value)
        if value.startswith("{"):
            with suppress(ValueError, RecursionError):
                return json.dumps(json.loads(value) | {"auto-read-only": True})
        found = re.search(f"(?:^|,)file=({options.VALUE})", value)
        if option == "drive" and found and found[1].startswith(self._absent) and "pflash" not in value:
            return options.with_backend("driver=null-co", value, "id|if|index|bus|unit|media|readonly|node-name")
        # It is the default of -drive.
        return value if option == "drive" else f"{value.removesuffix(',')},auto-read-only=on"

    def _network(self, option: str, value: str) -> str | None:
        if re.search(r"(^|type=)(socket|stream|dgram|l2tpv3|vde|vhost-user|vhost-vdpa),", value):
            return None if option == "net" else options.with_backend("hubport,hubid=0", value, "id|model|mac")
        if options.is_scripted_tap(value):
            # A script could draw the running guest's traffic to this host.
            for script in re.findall(rf"\bscript=(/{options.VALUE})", value):
                self._require(script)
            return f"{value},script=,downscript="
        return value

    def _divert(self, path: str) -> str:
        self._require(f"{os.path.dirname(path)}/")
        return next(self._names)

    def _require(self, path: str) -> None:
        if not (path.startswith(self._absent) or os.path.exists(path.replace(",,", ","))):
            raise OperatorError(f"{path} is missing")
