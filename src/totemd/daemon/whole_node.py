"""The container image's init process: the crash notifier, which also runs the store and the web UI.

    python -I -m totemd.daemon.whole_node --whole-node STATE_DIR SOCKET KIND CHANNEL DAEMON

`totemd --whole-node` becomes this process, with the daemon as its child. KIND is "managed" or "plain". The container
ends with the daemon. The other two programs are restarted, as by their units, so that their faults cost no vote.

The main thread sends the last will and passes on signals. It never touches a disk, which might hang.
"""

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Final

from totemd.daemon import crash_notifier
from totemd.errors import MachineError
from totemd.host.container import ENDED, EXPECTED, STATE_VARIABLE, STORE, WEB, Program, read_request
from totemd.host.processes import process_name
from totemd.host.state import replace_file

POLL_S: Final = 1.0
RESTART_S: Final = 2.0
REFUSED_RESTART_S: Final = 30.0
"""After the store has refused an unencrypted ring. Nobody else would start it once that is repaired."""
UNHEALTHY_S: Final = 60.0
"""How long the container is unhealthy after a program has ended by itself. docker needs three failed checks in a row,
so it would miss a program that crashes again and again."""
KILL_S: Final = 15.0
"""How long a program may take to stop while the container keeps running."""
STOP_S: Final = 3.0
"""How long the store and the web UI may delay the container's end. The daemon takes up to 5 s, and docker waits 10."""

WEB_FLAG: Final = "web-enabled"
"""The store keeps this file beside its socket while remote access is enabled."""


def _log(text: str) -> None:
    with suppress(OSError):
        os.write(2, f"totemd: {text}\n".encode(errors="replace"))


class Child:
    """The process of one program."""

    def __init__(self, program: Program, node_state: Path, daemon_socket: Path) -> None:
        self.program = program
        self.pid = 0
        self._node_state = node_state
        self._daemon_socket = daemon_socket
        self._words: list[str] = []
        self._start_at = 0.0
        self._unhealthy_until = 0.0
        self._kill_at: float | None = None
        """Set once the process has been told to stop."""

    def follow(self, words: list[str] | None) -> None:
        """Take the next step towards running with the arguments `words`, or towards not running if they are None."""
        now = time.monotonic()
        if words != self._words:
            self._unhealthy_until = 0.0
        if not self.pid:
            if words is not None and now >= self._start_at:
                self._start(words)
        elif self._kill_at is not None:
            if now >= self._kill_at:
                self._signal(signal.SIGKILL)
        elif words != self._words:
            _log(f"stopping {self.program.title}")
            self._kill_at = now + KILL_S
            self._signal(signal.SIGTERM)

    def ended(self, status: int) -> None:
        """Note that the process has ended."""
        if self._kill_at is None:
            _log(f"{self.program.title} has ended with status {crash_notifier.as_in_shell(status)}")
            is_refused = os.waitstatus_to_exitcode(status) == os.EX_CONFIG
            self._start_at = time.monotonic() + (REFUSED_RESTART_S if is_refused else RESTART_S)
            self._unhealthy_until = time.monotonic() + UNHEALTHY_S
        self.pid = 0
        self._kill_at = None

    def has_ended_recently(self) -> bool:
        """Return whether the program has ended by itself within UNHEALTHY_S, with the arguments that it has now."""
        return time.monotonic() < self._unhealthy_until

    def _start(self, words: list[str]) -> None:
        assert not self.pid
        program = self.program
        command = [sys.executable, str(Path(sys.executable).with_name(program.script)), *words]
        if program.socket.parent != program.run_dir:
            command += ["--run-dir", str(program.socket.parent)]
        try:
            state_dir = program.state_dir(self._node_state)
            environment = {**os.environ, "TOTEMD_SOCKET": str(self._daemon_socket), STATE_VARIABLE: str(state_dir)}
            _log(f"starting {program.title}, with {state_dir} as its default state directory")
            # Its own process group keeps Ctrl-C from bypassing the order of the stop.
            self.pid = os.posix_spawn(command[0], command, environment, setpgroup=0, setsigmask=())
        except (OSError, ValueError) as error:
            _log(f"cannot start {program.title}: {error}")
            self._start_at = time.monotonic() + RESTART_S
        self._words = words

    def _signal(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.kill(self.pid, number)


class Supervisor:
    """Keeps the store and the web UI running while they are wanted, and stops them before the daemon."""

    def __init__(self, daemon: int, node_state: Path, daemon_socket: Path, *, is_managed: bool) -> None:
        self._daemon = daemon
        self._node_state = node_state
        self._expected_file = daemon_socket.with_name(EXPECTED)
        self._expected: list[bytes] | None = None
        self._has_store = is_managed
        self._children = [Child(program, node_state, daemon_socket) for program in (STORE, WEB)]
        # Signal handlers may use only this kind of queue. None just wakes the thread.
        self._exits: SimpleQueue[tuple[int, int] | None] = SimpleQueue()
        self._stop_by: float | None = None
        self._thread = Thread(target=self._run, daemon=True)

    def start(self) -> None:
        """Start the thread. Signals must be blocked, so that only the main thread ever gets them."""
        self._thread.start()

    def reaped(self, pid: int, status: int) -> None:
        """Note that some process of the container has ended."""
        self._exits.put((pid, status))

    def stop(self, *signal_arguments: object) -> None:
        """Begin to stop the node."""
        if self._stop_by is None:
            self._stop_by = time.monotonic() + STOP_S
            signal.setitimer(signal.ITIMER_REAL, STOP_S)
            self._exits.put(None)

    def stop_daemon(self, *signal_arguments: object) -> None:
        """Stop the daemon, because the other programs have ended or their time is up."""
        signal.setitimer(signal.ITIMER_REAL, 0)
        with suppress(ProcessLookupError):
            os.kill(self._daemon, signal.SIGTERM)

    def finish(self) -> None:
        """Give commands and the other programs their time, after the daemon has ended."""
        # `docker exec totemctl cluster leave` still needs the store then, and has yet to print its result.
        commands_end_by = time.monotonic() + STOP_S
        while self._stop_by is None and time.monotonic() < commands_end_by and self._has_commands():
            time.sleep(0.05)
        self.stop()
        assert self._stop_by is not None
        self._thread.join(max(0.0, self._stop_by - time.monotonic()))

    def _has_commands(self) -> bool:
        own = {str(child.pid) for child in self._children}
        with suppress(OSError):
            others = [int(pid) for pid in os.listdir("/proc") if pid.isdigit() and pid not in own]
            return "totemctl" in map(process_name, others)
        return False

    def _run(self) -> None:
        self._has_store = self._has_store or STORE.is_provided_for(self._node_state)
        while self._stop_by is None:
            wanted = self._wanted()
            self._publish(wanted)
            self._follow(wanted)
        while any(child.pid for child in self._children):
            self._follow({})
        self.stop_daemon()

    def _wanted(self) -> dict[Program, list[str]]:
        """Return the programs that should run, with their arguments."""
        wanted = {}
        is_enabled = {STORE: self._has_store, WEB: self._has_store and os.path.exists(STORE.socket.with_name(WEB_FLAG))}
        for program in (STORE, WEB):
            if (request := read_request(program)) is not None:
                wanted[program] = request
            elif is_enabled[program]:
                wanted[program] = list(program.words)
        self._has_store = STORE in wanted
        return wanted

    def _publish(self, wanted: dict[Program, list[str]]) -> None:
        lines = [bytes(program.socket) for program in wanted]
        lines += [f"{ENDED}{child.program.title}".encode() for child in self._children if child.has_ended_recently()]
        if lines == self._expected:
            return
        try:
            replace_file(self._expected_file, b"".join(line + b"\n" for line in lines), 0o644)
            self._expected = lines
        except MachineError:
            # Without the file, the health check fails. The next round tries again.
            self._expected = None
            with suppress(OSError):
                self._expected_file.unlink()

    def _follow(self, wanted: dict[Program, list[str]]) -> None:
        """Start and stop programs, and wait for the next event."""
        for child in self._children:
            child.follow(wanted.get(child.program))
        with suppress(Empty):
            if event := self._exits.get(timeout=POLL_S):
                pid, status = event
                for child in self._children:
                    if child.pid == pid:
                        child.ended(status)


def main(option: str, state_dir: str, socket: str, kind: str, channel: str, daemon: str) -> int:
    """Run the node until the daemon has ended, and return the daemon's exit status."""
    os.set_inheritable(int(channel), False)
    supervisor = Supervisor(int(daemon), Path(state_dir), Path(socket), is_managed=kind == "managed")
    supervisor.start()
    exit_statuses = crash_notifier.act_as_init(int(daemon), supervisor.reaped)
    signal.signal(signal.SIGALRM, supervisor.stop_daemon)
    signal.signal(signal.SIGTERM, supervisor.stop)
    signal.signal(signal.SIGINT, supervisor.stop)
    status = crash_notifier.outlive(int(channel), exit_statuses)
    supervisor.finish()
    return status


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
