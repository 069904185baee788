"""Starts a QEMU process, and controls it through its machine protocol, QMP."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Collection, Generator, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import IO, Any, Final

from totemd.ha.runner import cgroups
from totemd.ha.runner.guests.qemu import open_files
from totemd.ha.runner.guests.qemu.accelerator import KVM, TCG
from totemd.ha.runner.guests.qemu.drives import Drive, is_url, parse

CHUNK_BYTES: Final = 1 << 20
SILENCE_MAX_S: Final = 120.0
"""How long QEMU may take for one reply or chunk. It may have to allocate all memory, or flush its disks."""
QUIT_WAIT_S: Final = 10.0
_POLL_S: Final = 0.02
_EXIT_POLL_S: Final = 0.003
"""The guest of a live move stands still meanwhile."""
_LINE_BYTES_MAX: Final = 16 << 20
_LENT: Final = "totemd-image"
_CAPABILITIES: Final = ("auto-converge", "events", "late-block-activate", "return-path")
_PLAIN_MIGRATION: Final = {"tls-creds": "", "max-bandwidth": 1 << 40}


class QemuError(OSError):
    """QEMU has refused a command, or does not answer."""


class Refusal(QemuError):
    """The command has had no effect."""


class Qemu:
    """One QEMU process, whose socket is in `directory`. Its methods raise OSError."""

    def __init__(self, directory: Path, pid: int) -> None:
        self.pid = pid
        self._started = cgroups.start_time(pid)
        self.directory = directory
        self._unread = bytearray()
        self._socket: socket.socket | None = None
        self._is_silent = False
        self.silence_s = SILENCE_MAX_S
        self.may_have_run = False
        """Whether `unpause` may have had an effect."""

    @classmethod
    def launch(cls, directory: Path, command: Sequence[str], *, incoming: bool, log: IO[bytes] | None = None) -> Qemu:
        """Start QEMU. The guest waits for `unpause`, and with `incoming` first for `load`."""
        (directory / "qmp").unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(directory / "qmp"))
            listener.listen()
            options = ["-chardev", f"socket,id=totemd,fd={listener.fileno()},server=on,wait=off"]
            options += ["-qmp", "chardev:totemd", "-S", *(("-incoming", "defer") if incoming else ())]
            child = subprocess.Popen(
                [command[0], *options, *command[1:]],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=[listener.fileno()],
            )
        # QEMU outlives this process, and systemd then collects its status.
        child.returncode = 0
        return cls(directory, child.pid)

    def close(self) -> None:
        """Disconnect. QEMU serves one client at a time."""
        if self._socket is not None:
            self._unread.clear()
            self._socket.close()
            self._socket = None

    def ask(self, command: str, arguments: Mapping[str, object] | None = None, fds: Sequence[int] = ()) -> Any:
        """Run a command, and return its result. Events and earlier replies are skipped."""
        ident = self.post(command, arguments, fds)
        while True:
            reply = self._await_message()
            if reply.get("id", ident) != ident:
                continue
            if "error" in reply:
                raise Refusal(f"QEMU refuses {command}: {reply['error']['desc']}")
            if "return" in reply:
                return reply["return"]

    def post(self, command: str, arguments: Mapping[str, object] | None = None, fds: Sequence[int] = ()) -> str:
        """Send a command, and return the id that its reply will have."""
        if self._is_silent:
            raise self._give_up()
        # QEMU may still owe a reply to an earlier client.
        ident = os.urandom(8).hex()
        request = json.dumps({"execute": command, "arguments": arguments or {}, "id": ident}).encode()
        try:
            connection = self._socket or self._connect()
            connection.settimeout(self.silence_s)
            if fds:
                socket.send_fds(connection, [request], fds)
            else:
                connection.sendall(request)
        except TimeoutError:
            raise self._give_up() from None
        except ConnectionError:
            raise QemuError("QEMU has exited") from None
        return ident

    def read_message(self, timeout_s: float) -> dict[str, Any] | None:
        """Return the next reply or event, or None if there is none in time."""
        assert self._socket is not None
        self._socket.settimeout(timeout_s)
        while b"\n" not in self._unread and len(self._unread) < _LINE_BYTES_MAX:
            try:
                data = self._socket.recv(1 << 16)
            except TimeoutError:
                return None
            except ConnectionError:
                data = b""
            if not data:
                raise QemuError("QEMU has exited")
            self._unread += data
        line, _, self._unread = self._unread.partition(b"\n")
        try:
            return dict(json.loads(line))
        except ValueError:
            raise QemuError("QEMU's reply is not JSON") from None

    def _connect(self) -> socket.socket:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(self.silence_s)
        try:
            self._socket.connect(str(self.directory / "qmp"))
        except OSError:
            self.close()
            raise
        # QEMU greets first.
        self._await_message()
        self.ask("qmp_capabilities")
        return self._socket

    def _await_message(self) -> dict[str, Any]:
        message = self.read_message(self.silence_s)
        if message is None:
            raise self._give_up()
        return message

    def _give_up(self) -> QemuError:
        self._is_silent = True
        return QemuError(f"QEMU has not answered for {self.silence_s:g} s")

    def status(self) -> str:
        """Return the guest's run state, such as "running" or "io-error"."""
        return str(self.ask("query-status")["status"])

    def version(self) -> tuple[int, int]:
        """Return QEMU's major and minor version."""
        found = self.ask("query-version")["qemu"]
        return found["major"], found["minor"]

    def accelerator(self) -> str:
        """Return the accelerator that runs the guest, such as "kvm"."""
        try:
            return str(self.ask("query-accelerators")["enabled"])
        except Refusal:
            # A QEMU that lacks that command has not deprecated this one.
            return KVM if self.ask("query-kvm")["enabled"] else TCG

    def writable_images(self) -> list[str]:
        """Return the paths or URLs of the images that QEMU can write."""
        return sorted({node["file"] for node in self.ask("query-named-block-nodes") if not node["ro"]})

    def writable_disks(self) -> list[str]:
        """Return those of them that the guest can write. The target of a backup, for example, is not among them."""
        return open_files.without_unused(self.writable_images(), self.ask("query-block"))

    def drives(self) -> tuple[Drive, ...]:
        """Return the drives that have a medium."""
        return tuple(parse(block) for block in self.ask("query-block") if "inserted" in block)

    def images(self) -> open_files.Images:
        """Return the drives' files and block devices."""
        names = open_files.names(self.ask("query-block"), self.ask("query-named-block-nodes"))
        return open_files.Images(self.pid, str(self.directory), names)

    def lend(self, descriptors: Sequence[int]) -> None:
        """Let QEMU keep these descriptors until the guest runs, in place of earlier ones. See `custody`."""
        for number, descriptor in enumerate(descriptors):
            self.ask("getfd", {"fdname": f"{_LENT}{number}"}, [descriptor])
        with suppress(Refusal):
            for number in count(len(descriptors)):
                self.ask("closefd", {"fdname": f"{_LENT}{number}"})

    def end_loan(self) -> None:
        """Take the descriptors back from a guest that runs again. End it, if QEMU has changed files as it continued."""
        if swap := self._swap():
            self.end()
            raise QemuError(f"the guest was ended, because {swap}")
        self.lend(())

    def _swap(self) -> str:
        return next((file.replacement for file in self.images().read() if file.would_be_swapped), "")

    def sharing_drives(self) -> set[str]:
        """Return the `Drive.device` of each drive whose device has share-rw=on."""
        sharing = set()
        for block in self.ask("query-block"):
            device = block.get("qdev")
            # Flash memory lacks the property.
            with suppress(Refusal):
                path = os.path.join("/machine/peripheral", device or "")
                if device and self.ask("qom-get", {"path": path, "property": "share-rw"}):
                    sharing.add(device)
        return sharing

    def networks(self) -> str:
        """Return the listing of the NICs with their backends. QMP has no command that tells a backend's type."""
        return str(self.ask("human-monitor-command", {"command-line": "info network"}))

    def devices(self) -> tuple[str, ...]:
        """Return a list that changes when a device is plugged in or removed. It is never empty."""
        paths = ("/machine/peripheral", "/machine/peripheral-anon")
        return tuple(" ".join(sorted(one["name"] for one in self.ask("qom-list", {"path": path}))) for path in paths)

    def blocker(self) -> str:
        """Return why QEMU would refuse a migration or a save, or ""."""
        return str(next(iter(self.ask("query-migrate").get("blocked-reasons", ())), ""))

    def io_failure(self) -> str:
        """Say what has caused the state "io-error"."""
        for block in self.ask("query-block"):
            if "inserted" in block and (status := block.get("io-status", "ok")) != "ok":
                # A URL may have a password.
                image = "a network disk" if is_url(name := parse(block).images[0]) else name
                return f"there is no space left for {image}" if status == "nospace" else f"{image} has an IO error"
        return "a disk has an IO error"

    def configure_migration(
        self, capabilities: Collection[str] = (), parameters: Mapping[str, object] | None = None
    ) -> None:
        """Replace the settings of the previous migration. The defaults are those for a saved state."""
        assert set(capabilities).issubset(_CAPABILITIES)
        states = [{"capability": name, "state": name in capabilities} for name in _CAPABILITIES]
        self.ask("migrate-set-capabilities", {"capabilities": states})
        self.ask("migrate-set-parameters", {**_PLAIN_MIGRATION, **(parameters or {})})

    def save(self) -> Generator[bytes]:
        """Pause the guest, and yield its state."""
        self.configure_migration()
        self.ask("stop")
        with self._open_stream("migrate") as stream:
            while chunk := stream.recv(CHUNK_BYTES):
                yield chunk
        self._check_migration()

    def set_kvm_clock(self) -> None:
        """Let a paused guest run for an instant if it may not have since it was loaded, before a `save` (MIG-13)."""
        is_loaded = self.ask("query-migrate").get("status") == "completed"
        if is_loaded and self.status() == "paused" and self.accelerator() == KVM:
            self.unpause()
            self.ask("stop")

    def load(self, chunks: Iterable[bytes], *, stays_paused: bool) -> None:
        """Load what `save` has yielded. The disks are untouched until `unpause`, unless none is to follow."""
        self.configure_migration(() if stays_paused else ("late-block-activate",))
        with self._open_stream("migrate-incoming") as stream:
            for chunk in chunks:
                # QEMU may hang up early, but the caller verifies the state only at its end.
                with suppress(ConnectionError):
                    stream.sendall(chunk)
        self._check_migration()

    def _open_stream(self, command: str) -> socket.socket:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            self.ask("getfd", {"fdname": "state"}, [theirs.fileno()])
            self.ask(command, {"uri": "fd:state"})
            ours.settimeout(SILENCE_MAX_S)
            return ours.dup()

    def wait_for_migration(self) -> dict[str, Any]:
        """Return the reply to query-migrate once no migration is under way."""
        deadline = time.monotonic() + SILENCE_MAX_S
        while (found := self.ask("query-migrate")).get("status") not in (None, "completed", "failed", "cancelled"):
            if time.monotonic() > deadline:
                raise QemuError(f"QEMU's migration is still {found['status']} after {SILENCE_MAX_S:g} s")
            time.sleep(_POLL_S)
        return dict(found)

    def _check_migration(self) -> None:
        if (found := self.wait_for_migration()).get("status") != "completed":
            raise QemuError(f"QEMU's migration has failed: {found.get('error-desc', 'see its messages above')}")

    def unpause(self) -> None:
        """Let the guest run, once a `load` or an abandoned `save` has ended."""
        self.wait_for_migration()
        # After an IO error QEMU still has write access, and the file system may hang.
        regains_access = self.status() not in ("io-error", "prelaunch")
        if regains_access and (swap := self._swap()):
            raise QemuError(swap)
        before, self.may_have_run = self.may_have_run, True
        try:
            self.ask("cont")
        except Refusal:
            self.may_have_run = before
            raise
        if regains_access:
            self.end_loan()

    def announce(self) -> None:
        """Tell the switches where the guest's MAC addresses are now. The times are QEMU's defaults, in ms."""
        self.ask("announce-self", {"initial": 50, "max": 550, "rounds": 5, "step": 100})

    def press_power_button(self) -> None:
        """Ask the guest to shut down."""
        self.ask("system_powerdown")

    def wait_for_exit(self, timeout_s: float) -> bool:
        """Return whether the process has ended in time, and has closed its files."""
        deadline = time.monotonic() + timeout_s
        while self._has_threads():
            if time.monotonic() > deadline:
                return False
            time.sleep(_EXIT_POLL_S)
        return True

    def _has_threads(self) -> bool:
        if not self._started:
            return False
        if started := cgroups.start_time(self.pid):
            return started == self._started
        # The main thread may be a zombie while another frees the memory, and only then closes the files.
        try:
            return len(os.listdir(f"/proc/{self.pid}/task")) > 1
        except FileNotFoundError, ProcessLookupError:
            return False

    def end(self) -> None:
        """End the process, without notice to the guest. Raise QemuError if it survives."""
        with suppress(OSError):
            self.ask("quit")
        if not self.wait_for_exit(QUIT_WAIT_S):
            cgroups.kill_processes([self.pid])
            if not self.wait_for_exit(QUIT_WAIT_S):
                raise QemuError(f"QEMU (pid {self.pid}) does not end")
