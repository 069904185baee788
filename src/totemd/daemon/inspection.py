"""Inspects the daemon's host for the health checks: its load, its units, and the files that the next start needs."""

import os
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from itertools import islice
from pathlib import Path
from typing import Final

from totemd.config.model import Configuration
from totemd.errors import TotemdError
from totemd.host import usage
from totemd.host.addresses import interfaces_with, neighbours
from totemd.host.own_units import own_units
from totemd.host.paths import find_visible_paths, path_exists, path_is_dir
from totemd.host.shortage.failures import SHORTAGES, Shortages
from totemd.host.shortage.tasks import has_free_tasks
from totemd.host.web.expiry import published_expiry, published_lifetime_s
from totemd.record import record
lazy from totemd.daemon.managed.tasks import Managed
lazy from totemd.daemon.net.encryption import read_keys
lazy from totemd.daemon.net.knet import read_protection

ERROR_CHARS_MAX: Final = 300
PATH_CHARS_MAX: Final = 255
NEIGHBOURS_MAX: Final = 8

_DESCRIPTORS_NEEDED: Final = 4
_STATE_FILES: Final = ("ringid_*", "changes", "changes/*")

STATE_FAULTS: Final = ("state_missing", "state_read_only", "state_unwritable")
"""The kinds of fault that explain why writes to the state directory fail."""


@record
class Running:
    """What the daemon runs with."""

    configuration: Configuration
    last_read: Configuration
    """As read at the start or the last reload, with the settings that take effect only at a restart."""
    secrets: Sequence[bytes]
    """The keys of totemd's own encryption."""


def fault(kind: str, path: Path | str, error: object = "") -> dict[str, object]:
    """Describe a file that is not as the daemon needs it. See `totemd.client.records.FileFault`."""
    return {"kind": kind, "path": str(path)[:PATH_CHARS_MAX], "error": str(error)[:ERROR_CHARS_MAX]}


class Inspection:
    """`facts` blocks on the disk and on name lookups. It writes nothing."""

    def __init__(self, state_dir: Path, read: Callable[[], Configuration], managed: Managed | None) -> None:
        self._state_dir = state_dir
        self._read = read
        self._managed = managed
        self._intact: object = None
        """The inputs of the last inspection that found no fault. Only a change makes it parse the files again."""
        self._examined: tuple[list[dict[str, object]], list[dict[str, object]]] = [], []
        """The last faults and units. They stand while a shortage prevents another look."""

    def facts(self, running: Running) -> dict[str, object]:
        """Return the fields of `totemd.client.records.HostFacts`."""
        total, available = usage.memory()
        with SHORTAGES.tolerated():
            # Without descriptors, every file would look damaged, and every unit stopped.
            with ExitStack() as opened:
                for _ in range(_DESCRIPTORS_NEEDED):
                    opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
            self._examined = self._file_faults(running), own_units()
        faults, units = self._examined
        has_free_tasks(1)
        return {
            "cpus": os.cpu_count() or 1,
            "memory_bytes": total,
            "memory_available_bytes": available,
            "disks": usage.disks([_system_disk(), self._state_dir, Path("/var/log"), Path("/run")]),
            "units": units,
            "faults": faults,
            "shortages": _shortages(units),
            "web_certificate_s": _web_certificate_s(units),
            "web_certificate_lifetime_s": published_lifetime_s(),
            "neighbours": [*islice(_neighbour_faults(running.configuration), NEIGHBOURS_MAX)],
        }

    def _file_faults(self, running: Running) -> list[dict[str, object]]:
        inputs = running, _stamps(self._files(running.configuration))
        faults = [] if inputs == self._intact else [*self._faults(running)]
        self._intact = None if faults else inputs
        return faults if self._managed is None else [*faults, *self._managed.file_faults()]

    def _files(self, configuration: Configuration) -> Iterator[Path]:
        file = Path(configuration.file)
        yield from (file, Path("/etc/hosts"), *find_visible_paths(file.parent, "uidgid.d/*"))
        for settings in (configuration.seal, configuration.transport.knet):
            if settings is not None and settings.keyfile is not None:
                yield Path(settings.keyfile)
        yield self._state_dir
        yield from find_visible_paths(self._state_dir, "*")
        yield from find_visible_paths(self._state_dir, "changes/*")

    def _faults(self, running: Running) -> Iterator[dict[str, object]]:
        configuration = running.configuration
        state = [path for pattern in _STATE_FILES for path in find_visible_paths(self._state_dir, pattern)]
        if not path_is_dir(self._state_dir):
            yield fault("state_missing", self._state_dir)
        elif os.statvfs(self._state_dir).f_flag & os.ST_RDONLY:
            yield fault("state_read_only", self._state_dir)
        elif locked := [path for path in (self._state_dir, *state) if _is_locked(path)]:
            yield fault("state_unwritable", self._state_dir, f"{locked[0]} is not writable")
        elif self._managed is not None:
            yield from self._managed.state_faults()
        if key_fault := _key_fault(running):
            yield key_fault
        elif self._managed is None:
            try:
                if self._read().entries != running.last_read.entries:
                    yield fault("configuration_not_loaded", configuration.file)
            except (TotemdError, OSError) as error:
                yield fault("configuration_invalid", configuration.file, error)


def _neighbour_faults(configuration: Configuration) -> Iterator[dict[str, object]]:
    peers = {address: (node.nodeid, link) for node in configuration.nodes for link, address in node.links}
    with suppress(OSError):
        own = {link: interfaces_with(address) for link, address in configuration.local.links}
        for address, index, hardware in neighbours():
            if address not in peers or not any(index in each for each in own.values()):
                continue
            nodeid, link = peers[address]
            entry = {"nodeid": nodeid, "address": address, "interface": socket.if_indextoname(index)}
            if index in own.get(link, ()):
                if not hardware:
                    yield {"kind": "unanswered", **entry}
            elif hardware:
                yield {"kind": "crossed", **entry}


def _shortages(units: Sequence[dict[str, object]]) -> list[dict[str, object]]:
    found = {"totemd": SHORTAGES}
    running = {unit["name"] for unit in units if unit["state"] != "stopped"}
    for program in ("totemd-files", "totemd-services"):
        if f"{program}.service" in running:
            found[program] = Shortages.published_in(Path("/run", program))
    return [
        {"program": program, "resources": each.present(), "lock_refusal": each.lock_refusal}
        for program, each in found.items()
        if each.present() or each.lock_refusal
    ]


def _web_certificate_s(units: Sequence[dict[str, object]]) -> float | None:
    is_serving = any((unit["name"], unit["state"]) == ("totemd-web.service", "running") for unit in units)
    expiry = published_expiry() if is_serving else None
    return None if expiry is None else expiry - time.time()


def _system_disk() -> Path:
    # A root file system without /etc is an image, which is always full.
    return Path("/etc" if os.path.ismount("/etc") else "/")


def _is_locked(path: Path) -> bool:
    return not os.access(path, os.R_OK | os.W_OK) and path_exists(path)


def _stamps(paths: Iterator[Path]) -> dict[Path, tuple[int, int, int, bool]]:
    found = {}
    for path in paths:
        with suppress(OSError):
            status = path.stat()
            found[path] = status.st_ino, status.st_size, status.st_ctime_ns, os.access(path, os.W_OK)
    return found


def _key_fault(running: Running) -> dict[str, object] | None:
    seal, knet, path = running.configuration.seal, running.last_read.transport.knet, ""
    try:
        if seal is not None:
            keys, _ = read_keys(Path(path := seal.keyfile))
            # During a rotation, the file and the daemon are one step apart.
            if not any(key.secret in running.secrets for key in (keys.sending, *keys.accepted)):
                return fault("key_changed", path)
        elif knet is not None and knet.keyfile is not None and knet.hash != "none":
            path = knet.keyfile
            if read_protection(knet).key != knet.key:
                return fault("key_changed", path)
    except TotemdError as error:
        return fault("key_unusable", path, error)
    return None
