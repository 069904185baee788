"""Copies a guest's memory from one QEMU to another, over a connection from `channel`. The functions raise OSError."""

import hmac
import select
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from totemd.ha.runner.guests.qemu import attachment, channel, diskless, jobs
from totemd.ha.runner.guests.qemu.accelerator import TCG
from totemd.ha.runner.guests.qemu.jobs import Busy
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.host.paths import path_exists
from totemd.record import record, replace

REPORT_S: Final = 0.25
LAST_PAGES_MS: Final = 50
"""QEMU pauses the guest when it expects to send the rest in this time."""
LAST_PAGES_THROTTLED_MS: Final = 300
"""The same for a guest that is slowed by STRONG_THROTTLE_PERCENT, and is better off with a longer pause."""
STRONG_THROTTLE_PERCENT: Final = 70

_THROTTLE: Final = {"cpu-throttle-initial": 30, "cpu-throttle-increment": 20}
_POLL_S: Final = 0.003
_CREDENTIALS: Final = "totemd-tls"
_SPARE: Final = "totemd-connection"
"""A second descriptor of the connection, which QEMU keeps for `abort`."""
_KEY_FILE: Final = "keys.psk"
_TLS_PRIORITY: Final = "NORMAL:-VERS-ALL:+VERS-TLS1.2:-CIPHER-ALL:+AES-256-GCM"
"""Unlike TLS 1.3, this has no messages after the handshake, which the sending QEMU would never read."""
_FFDHE2048: Final = """\
-----BEGIN DH PARAMETERS-----
MIIBCAKCAQEA//////////+t+FRYortKmq/cViAnPTzx2LnFg84tNpWp4TZBFGQz
+8yTnc4kmz75fS/jY2MMddj2gbICrsRhetPfHtXV/WVhJDP1H18GbtCFY2VVPe0a
87VXE15/V8k1mE8McODmi3fipona8+/och3xWKE2rec1MKzKT0g6eXq8CrGCsyT7
YdEIqUuyyOP7uWrat2DX9GgdT0Kj3jlN9K5W7edjcrsZCwenyO4KbXCeAvzhzffi
7MA0BM0oNC9hkXL+nOmFg/+OTxIy7vKBg8P+OxtMb61zO7X8vC7CIAXFjvGDfRaD
ssbzSibBsu/6iGtCOGEoXJf//////////wIBAg==
-----END DH PARAMETERS-----
"""
"""The group of RFC 7919. Without one, each receiver would first search for a prime."""
_EMULATION_FIXED_IN: Final = (9, 0)
_BITMAP_WORD_BYTES: Final = 64 * 4096


class Broken(QemuError):
    """The stream has ended early. Only the receiver knows whether it has rejected it."""


class TimeLimit(QemuError):
    """The copy was given up, because it took too long."""


@record
class Limits:
    """What a copy may take. Without `bytes_per_s`, it goes as fast as `channel.Flow` allows."""

    timeout_s: float
    bytes_per_s: int = 0


@record
class Progress:
    """How far a copy is. A page that the guest changes is copied again."""

    copied_bytes: int = 0
    remaining_bytes: int = 0
    total_bytes: int = 0
    bytes_per_s: int = 0
    throttle_percent: int = 0
    is_switching: bool = False
    """Whether the guest is paused for the last pages."""


def obstacle(qemu: Qemu) -> str:
    """Return why QEMU cannot copy the memory of this guest while it runs, or ""."""
    # QEMU marks such an image as it opens it, and the image would no longer match the memory's record of it.
    for node in qemu.ask("query-named-block-nodes"):
        if not node["ro"] and any(bitmap["persistent"] for bitmap in node.get("dirty-bitmaps", ())):
            return "one of its images has a persistent dirty bitmap"
    if qemu.accelerator() != TCG:
        return ""
    return emulation_fault(qemu.version(), [backend["size"] for backend in qemu.ask("query-memdev")])


def emulation_fault(version: tuple[int, int], memory_sizes: Sequence[int]) -> str:
    """Return why QEMU's emulation could lose writes to memory backends of these sizes, or "".

    If a backend fills whole words of the dirty bitmap, old releases clear the words without resetting the emulated TLB.
    Later writes through its entries are then never copied. With any other size they go page by page, and reset it.
    """
    has_safe_sizes = memory_sizes and all(size % _BITMAP_WORD_BYTES for size in memory_sizes)
    if version >= _EMULATION_FIXED_IN or has_safe_sizes:
        return ""
    text = f"QEMU {version[0]}.{version[1]} without KVM could corrupt its memory; restart it with KVM or QEMU 9"
    if len(memory_sizes) == 1:
        text += f", or with 8 KiB more: -m {memory_sizes[0] // 1024 + 8}K"
    return text


def receive(qemu: Qemu, connection: socket.socket, key: bytes) -> None:
    """Let an incoming QEMU load the memory, and close `connection`. QEMU exits if the copy fails."""
    with connection:
        capabilities = []
        # Placeholders are activated at once, so that they are like the images that replace them.
        if attachment.has_images(qemu):
            capabilities.append("late-block-activate")
        (qemu.directory / "dh-params.pem").write_text(_FFDHE2048)
        qemu.configure_migration(capabilities, _add_key(qemu, key, "server"))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        _begin(qemu, "migrate-incoming", connection)


def has_arrived(qemu: Qemu, wait_s: float = 0) -> bool:
    """Return whether a QEMU has loaded all memory. Raise QemuError if it has exited, or cannot become the guest."""
    deadline = time.monotonic() + wait_s
    while qemu.status() == "inmigrate":
        if time.monotonic() >= deadline:
            return False
        time.sleep(_POLL_S)
    # The source must not end if, for example, `cont` on a monitor has let the receiver run without disks.
    attachment.require_stopped_guest(qemu)
    if path_exists(qemu.directory / _KEY_FILE):
        _forget_key(qemu)
    return True


def send(
    qemu: Qemu, connection: socket.socket, key: bytes, limits: Limits, report: Callable[[Progress], object]
) -> float:
    """Copy the memory, and close `connection`. On return the guest is paused, and its disks are flushed.

    Return when it was paused, by time.monotonic(); for a guest that was not running, when the copy began.
    The receiver may have rejected the memory: unless it confirms, the caller must let the guest continue.
    A block job raises Busy.
    `report` may raise to cancel. After any exception a guest that was running runs on, so the receiver is outdated.
    """
    with connection:
        was_running = qemu.status() == "running"
        if was_running and (cause := obstacle(qemu)):
            raise QemuError(cause)
        jobs.refuse(jobs.read(qemu))
        layout = diskless.describe(qemu)
        try:
            paused_at = _Copy(qemu, connection, limits, report).run(key, is_running=was_running)
            if diskless.describe(qemu) != layout:
                raise QemuError("its drives have changed during the copy")
        except BaseException:
            # A QEMU that is blocked on the last pages answers no command.
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            with suppress(OSError):
                abort(qemu)
                if was_running and qemu.status() == "postmigrate":
                    qemu.unpause()
            raise
    return paused_at


def abort(qemu: Qemu) -> None:
    """End any copy from this QEMU. The guest continues by itself, unless the copy was complete."""
    # If QEMU 7.2 is told to cancel as it pauses the guest, it continues with inactive disks, and dies at the next
    # write. After a broken connection it activates them, so only a migration that `_yank` cannot reach is cancelled.
    is_from_send = qemu.ask("query-migrate-parameters").get("tls-creds") == _CREDENTIALS
    if not is_from_send:
        qemu.ask("migrate_cancel")
    _yank(qemu)
    qemu.wait_for_migration()
    _wait_for_run_state(qemu)
    _forget_key(qemu)


def _yank(qemu: Qemu) -> None:
    """Shut the connection down, if there is one. QEMU cannot cancel or yank a migration during its TLS handshake."""
    backend = {"type": "socket", "data": {"addr": {"type": "fd", "data": {"str": _SPARE}}, "server": False}}
    with suppress(QemuError):
        qemu.ask("chardev-add", {"id": _SPARE, "backend": backend})
    with suppress(QemuError):
        qemu.ask("yank", {"instances": [{"type": "chardev", "id": _SPARE}]})
        qemu.ask("chardev-remove", {"id": _SPARE})


def _wait_for_run_state(qemu: Qemu) -> None:
    """QEMU reports the end of a migration before it sets the guest's state."""
    deadline = time.monotonic() + qemu.silence_s
    while qemu.status() == "finish-migrate":
        if time.monotonic() > deadline:
            raise QemuError("QEMU does not finish its migration")
        time.sleep(_POLL_S)


def _add_key(qemu: Qemu, key: bytes, endpoint: str) -> dict[str, object]:
    """Return the migration's parameters that select the key."""
    _forget_key(qemu)
    path = qemu.directory / _KEY_FILE
    path.touch(0o600)
    path.write_text(f"qemu:{hmac.digest(key, b'totemd migration stream', 'sha256').hex()}\n")
    credentials = {"dir": str(qemu.directory), "endpoint": endpoint, "priority": _TLS_PRIORITY}
    qemu.ask("object-add", {"qom-type": "tls-creds-psk", "id": _CREDENTIALS, **credentials})
    # Only a server reads the file as late as the handshake.
    if endpoint == "client":
        path.unlink()
    # Old versions of QEMU demand a host name even without certificates.
    return {"tls-creds": _CREDENTIALS, "tls-hostname": "receiver"}


def _forget_key(qemu: Qemu) -> None:
    # No parameter may go on naming the credentials.
    qemu.configure_migration()
    with suppress(QemuError):
        qemu.ask("object-del", {"id": _CREDENTIALS})
    (qemu.directory / _KEY_FILE).unlink(missing_ok=True)


def _begin(qemu: Qemu, command: str, connection: socket.socket) -> None:
    qemu.ask("getfd", {"fdname": "memory"}, [connection.fileno()])
    # QEMU has made the socket blocking, and would halt the guest while it waits for the TLS handshake.
    connection.setblocking(False)
    qemu.ask(command, {"uri": "fd:memory"})


class _Copy:
    """Follows one migration. It never waits for a reply, because QEMU gives none while it sends the last pages."""

    def __init__(
        self, qemu: Qemu, connection: socket.socket, limits: Limits, report: Callable[[Progress], object]
    ) -> None:
        self._qemu = qemu
        self._connection = connection
        self._limits = limits
        self._report = report
        self._flow = channel.Flow(connection, limits.bytes_per_s)
        self._began_at = time.monotonic()
        self._paused_at = self._began_at
        self._progress = Progress()
        self._query = ""
        """The id of the unanswered query-migrate, if any."""
        self._has_ended = False

    def run(self, key: bytes, *, is_running: bool) -> float:
        parameters = _add_key(self._qemu, key, "client") | _THROTTLE
        # A paused QEMU cannot try again after a failure in the last phase, so that is kept short.
        parameters["downtime-limit"] = LAST_PAGES_MS if is_running else 1
        # No return path: in QEMU 7.2 its thread closes a broken connection, and the sender may then wait forever.
        self._qemu.configure_migration(("auto-converge", "events"), parameters)
        self._qemu.ask("getfd", {"fdname": _SPARE}, [self._connection.fileno()])
        _begin(self._qemu, "migrate", self._connection)
        self._query = self._qemu.post("query-migrate")
        due_at = time.monotonic() + REPORT_S
        while not self._has_ended:
            left_s = due_at - time.monotonic()
            if message := self._qemu.read_message(max(left_s, _POLL_S)):
                self._take(message)
            elif left_s <= 0:
                self._tick()
                due_at = time.monotonic() + REPORT_S
        result = self._qemu.ask("query-migrate")
        if result["status"] == "cancelled":
            raise QemuError("the copy was cancelled through QEMU's monitor")
        if result["status"] != "completed":
            raise Broken(f"the copy has failed: {result.get('error-desc', 'QEMU gives no reason')}")
        _wait_for_run_state(self._qemu)
        self._wait_for_receiver()
        return self._paused_at

    def _wait_for_receiver(self) -> None:
        """QEMU is done once the kernel has the last pages. The receiver hangs up when it has read them, or exits."""
        hang_up = select.poll()
        hang_up.register(self._connection, select.POLLRDHUP)
        while not hang_up.poll(REPORT_S * 1000):
            self._check_flow()

    def _take(self, message: dict[str, Any]) -> None:
        content = message.get("return") or message.get("data") or {}
        status = content.get("status")
        if message.get("event") == "STOP":
            self._note_pause(message["timestamp"])
        elif message.get("event") == "JOB_STATUS_CHANGE" and status == "created":
            # A job fails the last phase, or writes to disks that QEMU has given up.
            raise Busy(f"its block job {content['id']} has begun during the copy")
        elif status in ("completed", "failed", "cancelled"):
            self._has_ended = True
        elif message.get("id") == self._query:
            self._query = ""
            self._note_progress(content)
        elif "running" in content and status in ("paused", "io-error"):
            raise QemuError("it was paused during the copy, through its monitor or by an IO error")

    def _note_pause(self, timestamp: dict[str, int]) -> None:
        age_s = time.time() - timestamp["seconds"] - timestamp["microseconds"] / 1e6
        # The date may have been set meanwhile.
        self._paused_at = time.monotonic() - (age_s if 0 < age_s < channel.SILENCE_S else 0)
        self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._qemu.post("query-status")
        self._progress = replace(self._progress, is_switching=True)
        self._report(self._progress)

    def _note_progress(self, reply: dict[str, Any]) -> None:
        if "ram" not in reply:
            return
        throttle_percent = reply.get("cpu-throttle-percentage", 0)
        if self._progress.throttle_percent < STRONG_THROTTLE_PERCENT <= throttle_percent:
            self._qemu.post("migrate-set-parameters", {"downtime-limit": LAST_PAGES_THROTTLED_MS})
        memory = reply["ram"]
        self._progress = Progress(
            memory["transferred"],
            memory["remaining"],
            memory["total"],
            max(int(memory["mbps"] * 1e6 / 8), 0),
            throttle_percent,
            self._progress.is_switching,
        )

    def _check_flow(self) -> None:
        self._report(self._progress)
        self._flow.adjust()
        if self._flow.is_stalled:
            raise QemuError(f"the copy has made no progress for {channel.SILENCE_S} s")

    def _tick(self) -> None:
        self._check_flow()
        is_late = time.monotonic() - self._began_at > self._limits.timeout_s
        if is_late and not self._progress.is_switching:
            raise TimeLimit(_why_late(self._progress, self._limits.timeout_s))
        if not self._query:
            self._query = self._qemu.post("query-migrate")


def _why_late(progress: Progress, timeout_s: float) -> str:
    rate = f"{progress.copied_bytes * 8 / 1e6 / timeout_s:.0f} Mbit/s"
    cause = f"{progress.remaining_bytes >> 20} MiB were left at {rate}"
    if progress.throttle_percent:
        cause = f"the guest changes its memory too fast for {rate}, although slowed by {progress.throttle_percent} %"
    return f"the copy has reached its time limit of {timeout_s:g} s: {cause}"
