"""Command-line behaviour of `totemd`: one-line error messages, signals, and starting a second instance."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from markers import examples
from totemd import __version__
from totemd.cli import daemon as command
from totemd.host.configuration import resolve
from totemd_lab import native
from totemd_lab.network.reservations import reserve_network, reserve_port
from totemd_lab.places import Machine, Process
from totemd_lab.waiting import wait_until
from worlds.small_configuration import small_text

pytestmark = pytest.mark.realtime

WAIT_S = 10.0
NETWORK = reserve_network()
ABSENT = ("198.51.100.1", "198.51.100.2")
"""Documentation addresses that no host has (RFC 5737)."""

QUICK = "token: 300\nconsensus: 360\ntoken_coefficient: 0"


@dataclass
class Run:
    """The result of a finished command."""

    status: object
    out: str
    err: str


def in_process(capsys: pytest.CaptureFixture[str], *arguments: str) -> Run:
    status: object
    try:
        status = command.main(list(arguments))
    except SystemExit as end:
        status = end.code
    out, err = capsys.readouterr()
    return Run(status, out, err)


Check = Callable[..., Run]


@pytest.fixture
def check(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> Check:
    """Return a function that runs `totemd -t` on a configuration text."""

    def run(text: str, *options: str) -> Run:
        file = tmp_path / "corosync.conf"
        file.write_text(text)
        return in_process(capsys, "-t", "-c", str(file), *options)

    return run


def test_good_file(check: Check, tmp_path: Path) -> None:
    result = check(small_text("127.0.0.1", "127.0.0.2", "127.0.0.3"), "--node", "n1")
    assert result.status == 0
    assert result.out.splitlines() == [
        f"{tmp_path}/corosync.conf is valid: 3 nodes, this is node 1 (n1), transport udpu, open",
        "failure timeout: 3.65 s (the effective token timeout)",
        "failover: about 4.2 s after a host fails, at once after a daemon crashes",
    ]
    assert result.err == ""


MANAGED = f"cluster_id: {'a1' * 16}\ncrypto_cipher: none"


@pytest.mark.parametrize(
    ("totem", "guest", "source", "text"),
    [
        ("token: 30000", True, "token", "30.65 s (the effective token timeout)"),
        ("token: 30000\nsilence: 1000", False, "silence", "1 s (set by totem.silence)"),
        ("silence: 0", False, "silence", "off (set by totem.silence)\nfailover: about 8.0 s"),
        (MANAGED, False, "managed", "1 s (the default in a managed cluster)"),
        (MANAGED, True, "managed_guest", "5 s (the default for a virtual machine in a managed cluster)"),
        (f"{MANAGED}\ntoken: 2000", True, "token", "2.65 s (the effective token timeout)"),
    ],
)
def test_the_failure_timeout_and_its_source(check, monkeypatch, totem, guest, source, text):
    monkeypatch.setattr("totemd.host.configuration.is_virtual_machine", lambda: guest)
    file = small_text("127.0.0.1", "127.0.0.2", "127.0.0.3", totem=totem)
    out = check(file, "--node", "n1").out
    assert f"failure timeout: {text}" in out
    assert ("no quorum lease" in out) == text.startswith("off")
    timeout = json.loads(check(file, "--node", "n1", "--json").out)["failure_timeout"]
    assert timeout["source"] == source
    assert f"about {timeout['failover_seconds']:.1f} s" in out


def test_json_for_a_wrong_file_and_without_the_test_option(check, capsys):
    result = check(small_text("127.0.0.1", totem="silence: 100"), "--json")
    assert (result.status, result.out) == (1, "")
    assert "at least 500 ms" in json.loads(result.err)["error"]
    result = in_process(capsys, "--json", "-c", "/nonexistent")
    assert result.status == 64
    assert "--json needs -t" in result.err


def test_questionable_file_is_valid_with_a_warning(check: Check, tmp_path: Path) -> None:
    result = check(small_text("127.0.0.1", totem="tokn: 1000"))
    assert result.status == 0
    assert (
        result.err
        == f"totemd: warning: {tmp_path}/corosync.conf:5: totem.tokn: unknown key, ignored; did you mean token?\n"
    )


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "totem.version: missing"),
        (small_text("127.0.0.1", totem="token: abc"), ":5: totem.token: "),
        (small_text("127.0.0.1", totem="token: 5"), ":5: totem.token: "),
        (
            small_text("127.0.0.1", transport="knet", totem="knet_mtu: 9"),
            ":5: totem.knet_mtu: invalid MTU 9: expected 576 to 65535",
        ),
        (small_text("127.0.0.1", totem="crypto_cipher: rot13"), ":5: totem.crypto_cipher: "),
        (small_text("127.0.0.1", totem="secauth: perhaps"), ":5: totem.secauth: "),
        (small_text("127.0.0.1", totem="}"), ":"),
        (small_text("127.0.0.1")[:-3], "never closed"),
        (small_text("a..b"), 'the name "a..b" does not resolve'),
        (small_text("127.0.0.1", interface="mcastport: 70000"), ":8: totem.interface.0.mcastport: "),
        (small_text(*ABSENT), "198.51.100.1"),
        (small_text("127.0.0.1", totem="cluster_name: a\0b"), "control character"),
        ("x" * 2_000_000, "too large: the limit is 1048576 bytes"),
    ],
)
def test_an_error_is_one_line_with_its_location(check: Check, tmp_path: Path, text: str, complaint: str) -> None:
    result = check(text)
    assert result.status == 1
    assert result.out == ""
    (line,) = result.err.splitlines()
    assert line.startswith(f"totemd: {tmp_path}/corosync.conf:")
    assert complaint in line


def test_unlisted_node_error_shows_the_compared_addresses(check: Check) -> None:
    (line,) = check(small_text(*ABSENT)).err.splitlines()
    for address in (*ABSENT, "127.0.0.1"):
        assert address in line


def test_file_that_cannot_be_read(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    (tmp_path / "binary").write_bytes(b"totem {\xff\xfe")
    for path, complaint in [
        (tmp_path / "none", "No such file"),
        (tmp_path, "Is a directory"),
        (tmp_path / "binary" / "below", "Not a directory"),
        (tmp_path / "binary", r'binary:1: found "\xff\xfe" after {'),
        (Path("/dev/zero"), "too large"),
    ]:
        result = in_process(capsys, "-t", "-c", str(path))
        assert result.status == 1
        assert str(path) in result.err
        assert complaint in result.err
        assert len(result.err.splitlines()) == 1


def test_uidgid_file_that_cannot_be_read(check: Check, tmp_path: Path) -> None:
    (tmp_path / "uidgid.d").mkdir()
    (tmp_path / "uidgid.d" / "binary").write_bytes("uidgid {".encode("utf-16"))
    result = check(small_text("127.0.0.1"))
    assert result.status == 1
    assert f"{tmp_path}/uidgid.d/binary:1: the line contains the control character '\\x00'" in result.err
    (tmp_path / "uidgid.d" / "binary").unlink()
    (tmp_path / "uidgid.d" / "loop").symlink_to("loop")
    (tmp_path / "uidgid.d" / "directory").mkdir()
    assert check(small_text("127.0.0.1")).status in (0, 1)


@pytest.mark.parametrize(
    ("name", "content"), [(".pcmk.swp", b"b0VIM 9.0\0\0\0\0"), ("pcmk~", b"uidgid {\n uid: who_has_gone\n}\n")]
)
def test_editor_backups_of_uidgid_files_are_ignored(check: Check, tmp_path: Path, name: str, content: bytes) -> None:
    """A backup file does not prevent startup either."""
    (tmp_path / "uidgid.d").mkdir()
    (tmp_path / "uidgid.d" / name).write_bytes(content)
    result = check(small_text("127.0.0.1"))
    assert result.status == 0
    assert name not in result.err


LINES = small_text("127.0.0.1", "127.0.0.2", totem=QUICK, quorum="two_node: 1\nexpected_votes: 2").splitlines()
WORDS = st.sampled_from(
    ["{", "}", ":", "totem {", "node {", "nodeid: -1", "ring0_addr: x", "a: b: c", "two_node: 1", "ë"]
)


@settings(deadline=None, max_examples=examples(60), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    st.lists(st.tuples(st.integers(0, len(LINES)), WORDS | st.text(max_size=30)), max_size=4),
    st.sets(st.integers(0, len(LINES)), max_size=3),
)
def test_no_config_file_causes_a_traceback(
    check: Check, monkeypatch: pytest.MonkeyPatch, inserted: list[tuple[int, str]], removed: set[int]
) -> None:
    def nobody(*arguments: object) -> list[object]:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", nobody)
    lines = [line for number, line in enumerate(LINES) if number not in removed]
    for number, line in inserted:
        lines.insert(number, line.encode(errors="replace").decode())
    result = check("\n".join(lines))
    assert result.status in (0, 1)
    assert (result.status == 0) == ("is valid" in result.out)
    if result.status == 1:
        said = result.err.splitlines()
        # For a package's default file, a second line explains how to create a cluster.
        assert len(said) == (2 if "is the sample file from a package" in said[-1] else 1)
        assert all(line.startswith("totemd: ") for line in said)


def test_help_covers_the_essentials(capsys: pytest.CaptureFixture[str]) -> None:
    result = in_process(capsys, "--help")
    assert result.status == 0
    for word in ("examples:", "SIGTERM", "SIGHUP", "Exit status:", "--state-dir", "--run-dir", "totemd.sock"):
        assert word in result.out


@pytest.mark.parametrize("option", ["-v", "--version"])
def test_version(capsys: pytest.CaptureFixture[str], option: str) -> None:
    assert in_process(capsys, option) == Run(0, f"totemd {__version__} (plain Python)\n", "")


@pytest.mark.parametrize("arguments", [["--nonsense"], ["-c"], ["surplus"]])
def test_wrong_usage(capsys: pytest.CaptureFixture[str], arguments: list[str]) -> None:
    result = in_process(capsys, *arguments)
    assert result.status == 64
    assert result.err.startswith("usage: totemd")
    assert "see totemd --help" in result.err


# Running daemons


@dataclass
class Totemd:
    """A daemon process in a single-node ring."""

    path: Path
    address: str = f"{NETWORK}.1"
    port: int = field(default_factory=reserve_port)
    env: dict[str, str] = field(default_factory=dict)
    process: Process | None = None

    def __post_init__(self) -> None:
        self.path.mkdir(exist_ok=True)
        self.conf = self.path / "corosync.conf"
        self.state = self.path / "state"
        self.run_dir = self.path / "run"
        self.log = self.path / "log"
        self.configure()

    def configure(self, totem: str = QUICK, address: str | None = None) -> None:
        interface = f"mcastport: {self.port}"
        self.conf.write_text(small_text(address or self.address, totem=totem, interface=interface, transport="udp"))

    def start(self) -> Totemd:
        directories = ["--state-dir", str(self.state), "--run-dir", str(self.run_dir)]
        argv = [sys.executable, "-m", "totemd.cli.daemon", "-f", "-c", str(self.conf), *directories]
        env = {"NOTIFY_SOCKET": "", **self.env}
        self.process = Process(Machine(), argv, self.log, env)
        return self

    def wait_quorate(self) -> None:
        def quorate() -> bool:
            status = native.status(self.run_dir / "totemd.sock")
            return status is not None and status["quorate"]

        assert wait_until(lambda: not self.running() or quorate(), WAIT_S), self.text()
        assert self.running(), self.text()

    def running(self) -> bool:
        return self.process is not None and self.process.running()

    def signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.signal(number)

    def wait(self) -> int:
        assert self.process is not None
        return self.process.wait(WAIT_S)

    def text(self) -> str:
        return self.log.read_text()

    def wait_logged(self, text: str) -> None:
        assert wait_until(lambda: text in self.text(), WAIT_S), self.text()


MakeTotemd = Callable[..., Totemd]


@pytest.fixture
def make(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MakeTotemd]:
    """A daemon factory. Daemons still running at the end of the test are killed."""
    made: list[Totemd] = []

    def totemd(**options: object) -> Totemd:
        # Not tmp_path: a socket's path must stay below 108 bytes.
        made.append(Totemd(tmp_path_factory.mktemp("totemd"), **options))  # type: ignore[arg-type]
        return made[-1]

    yield totemd
    for one in made:
        if one.process is not None:
            one.process.close()


def refused(daemon: Totemd) -> str:
    """Return the single error line of a daemon that fails to start."""
    assert daemon.wait() == 1
    (line,) = daemon.text().splitlines()
    assert line.startswith("totemd: ")
    return line


def test_daemon_lifecycle(make: MakeTotemd) -> None:
    """Start, query, reload with and without errors, and stop. Only the log and the ring number remain."""
    daemon = make().start()
    daemon.wait_quorate()
    socket_path = daemon.run_dir / "totemd.sock"
    asked = subprocess.run(
        [sys.executable, "-m", "totemd.cli.ctl", "--socket", str(socket_path), "status"],
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )
    assert asked.returncode == 0, asked.stderr
    assert "Quorate:          Yes" in asked.stdout

    daemon.conf.unlink()
    daemon.signal(signal.SIGHUP)
    daemon.wait_logged(f"the configuration was not reloaded: cannot read the configuration {daemon.conf}")
    daemon.configure(totem="token: nonsense")
    daemon.signal(signal.SIGHUP)
    daemon.wait_logged(":5: totem.token: ")
    daemon.configure(totem=QUICK.replace("300", "299"))
    daemon.signal(signal.SIGHUP)
    daemon.wait_logged("reloaded totem.token: 300 -> 299")
    stats = native.ask(socket_path, "ping")
    assert stats is not None

    while daemon.running():
        # A repeated SIGTERM does not kill the daemon, even just before it exits.
        daemon.signal(signal.SIGTERM)
        time.sleep(0.003)
    assert daemon.wait() == 0
    daemon.wait_logged("stopping: received SIGTERM")
    assert "Traceback" not in daemon.text()
    assert os.listdir(daemon.run_dir) == []
    # The files of versions are there only if the daemon has run for a second.
    assert set(os.listdir(daemon.state)) - {"versions_1", "cluster_version"} == {"history_1", "lease_bound", "ringid_1"}


def test_a_signal_while_trio_closes_its_sockets_prints_nothing() -> None:
    program = """if True:
        import signal, socket, trio
        from totemd.cli.running import run
        signal.signal(signal.SIGTERM, lambda *_: print("handled"))
        close = socket.socket.close
        socket.socket.close = lambda self: (close(self), signal.raise_signal(signal.SIGTERM))
        run(trio.lowlevel.checkpoint)
    """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=WAIT_S, check=True)
    assert ("handled" in done.stdout, done.stderr) == (True, "")


@pytest.mark.forked
def test_reload_under_a_name_that_no_longer_resolves_to_us(make: MakeTotemd) -> None:
    daemon = make().start()
    daemon.wait_quorate()
    daemon.configure(address=f"{NETWORK}.77")
    daemon.signal(signal.SIGHUP)
    daemon.wait_logged("while the ring runs; remove the")
    assert daemon.running()


def test_address_stays_stable_with_round_robin_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    """DNS servers rotate the addresses, which would make every other reload fail."""
    addresses = ["192.0.2.1", "198.51.100.1"]

    def look_up(name: str, port: None, *_: object) -> list[tuple[object, ...]]:
        addresses.reverse()
        return [(socket.AF_INET, socket.SOCK_DGRAM, 17, "", (address, 0)) for address in addresses]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    first = resolve("hake.example", "ipv4")
    assert [resolve("hake.example", "ipv4") for _ in range(3)] == [first] * 3
    addresses.remove(first[0])
    assert resolve("hake.example", "ipv4") == first[1:]


@pytest.mark.forked
@pytest.mark.slow
def test_second_daemon_in_a_run_directory_is_refused(make: MakeTotemd) -> None:
    first = make().start()
    first.wait_quorate()
    second = make()
    second.run_dir = first.run_dir
    assert f"another totemd serves {first.run_dir}/totemd.sock" in refused(second.start())
    first.wait_quorate()


@pytest.mark.forked
@pytest.mark.slow
def test_port_of_another_daemon_is_not_shared(make: MakeTotemd) -> None:
    first = make().start()
    first.wait_quorate()
    second = make(port=first.port)
    line = refused(second.start())
    assert f"{second.address} port {first.port}" in line
    assert "Address already in use" in line
    assert not second.state.exists()
    first.wait_quorate()


@pytest.mark.forked
@pytest.mark.slow
def test_killed_daemon_is_replaced(make: MakeTotemd) -> None:
    daemon = make().start()
    daemon.wait_quorate()
    assert daemon.process is not None
    daemon.process.close()
    assert (daemon.run_dir / "totemd.sock").exists()
    daemon.start().wait_quorate()


@pytest.mark.forked
def test_state_directory_that_cannot_be_written(make: MakeTotemd) -> None:
    daemon = make()
    daemon.state.write_text("a file")
    assert str(daemon.state) in refused(daemon.start())


@pytest.mark.skipif(os.geteuid() == 0, reason="root may write everywhere; see tests/integration/test_bad_machine.py")
def test_read_only_state_directory(make: MakeTotemd) -> None:
    daemon = make()
    daemon.state.mkdir(mode=0o500)
    assert "Permission denied" in refused(daemon.start())


def heard(manager: socket.socket) -> bytes:
    """Return the next notification to the service manager, skipping STATUS= messages."""
    while (word := manager.recv(2000)).startswith(b"STATUS="):
        pass
    return word


@pytest.mark.forked
@pytest.mark.parametrize("abstract", [False, True])
@pytest.mark.slow
def test_service_manager_is_notified_of_start_and_stop(make: MakeTotemd, abstract: bool) -> None:
    daemon = make()
    name = f"totemd-cli-{os.getpid()}" if abstract else str(daemon.path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" + name if abstract else name)
        manager.settimeout(WAIT_S)
        daemon.env["NOTIFY_SOCKET"] = "@" + name if abstract else name
        daemon.start()
        assert heard(manager) == b"READY=1"
        # Once the daemon reports readiness, it handles signals.
        daemon.signal(signal.SIGTERM)
        assert heard(manager) == b"STOPPING=1"
    assert daemon.wait() == 0


def test_a_state_directory_that_cannot_be_made_is_not_valid(check: Check, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    result = check(small_text("127.0.0.1"), "--state-dir", str(tmp_path / "file" / "state"))
    assert (result.status, result.out) == (1, "")
    assert f"{tmp_path}/file is a file" in result.err
