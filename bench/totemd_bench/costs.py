"""What past activity costs the shared files. Bytes and CPU time are counted, so a busy host distorts little."""

import os
import resource
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from totemd.admin.files.times import format_time
from totemd.client import open_files
from totemd_bench.files import mounted
from totemd_lab import proc
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.network.reservations import reserve_port
from totemd_lab.places import Machine
from totemd_lab.waiting import wait_for

PATIENCE_S = 300.0
STEPS = 500
WRITE_INTERVAL_S = 1.0


@contextmanager
def _cluster(python: str, *names: str) -> Iterator[LoopbackCluster]:
    with (
        tempfile.TemporaryDirectory(prefix="costs") as directory,
        tempfile.TemporaryDirectory(prefix="costs", dir="/dev/shm") as memory,
        LoopbackCluster(Path(directory), python) as lab,
    ):
        for node in lab.form(*names, token_ms=10_000):
            # As in /run, the store's shared memory must not count as written to disk.
            node.store.socket.parent.symlink_to(tempfile.mkdtemp(dir=memory))
        lab.start_stores()
        yield lab


def removed_files(python: str, count: int) -> None:
    """Print how the mount grows with files that it has looked up, and another client has removed."""
    with _cluster(python, "hake") as lab, open_files(lab.stores[0].socket, timeout_s=PATIENCE_S) as files:
        others = set(proc.children(os.getpid()))
        with mounted(Machine(), python, lab.stores[0].socket, lab.directory / "mount") as directory:
            (supervisor,) = set(proc.children(os.getpid())) - others
            (server,) = proc.children(supervisor)
            before = proc.memory(server).resident
            for first in range(0, count, STEPS):
                names = [f"job-{number}" for number in range(first, min(first + STEPS, count))]
                files.change([{"do": "put", "path": f"/{name}", "data": b"x"} for name in names])
                for path in directory.iterdir():
                    path.stat()
                files.change([{"do": "remove", "path": f"/{name}"} for name in names])
            grown = proc.memory(server).resident - before
    print(f"the mount grew by {grown // 1024} KiB: {grown / count:.0f} bytes for each of {count} removed files")


@contextmanager
def _api(lab: LoopbackCluster) -> Iterator[Callable[[bytes], None]]:
    with lab.nodes[0].client() as daemon:
        headers = {"Authorization": f"Bearer {daemon.token_create('bench', 'admin')}"}
    port = reserve_port()

    def put(data: bytes) -> None:
        with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
            connection.request("PUT", "/api/v1/files/busy", data, headers)
            response = connection.getresponse()
            assert response.status == 200, response.read()

    command = [lab.python, "-m", "totemd.cli.ctl", f"--socket={lab.nodes[0].socket}", "web", "serve", f"--port={port}"]
    command += [f"--run-dir={lab.directory}", f"--state-dir={lab.directory}"]
    environment = {**os.environ, "TOTEMD_FILES_SOCKET": str(lab.stores[0].socket)}
    log = lab.directory / "web.log"
    with log.open("w") as output, subprocess.Popen(command, stderr=output, env=environment) as web:
        try:
            wait_for("the web service starts", lambda: "the web UI is at" in log.read_text(), 60)
            yield put
        finally:
            web.terminate()


def api_writes(python: str, count: int) -> None:
    """Print the bytes that three daemons and their stores put on disk for one small write a second."""
    with _cluster(python, "hake", "ling", "pike") as lab, open_files(lab.stores[0].socket) as files, _api(lab) as put:
        pids = [node.pid for node in lab.nodes] + [store.pid for store in lab.stores]

        def written() -> list[int]:
            # Each phase pays for its own checkpoint, wherever the store's timer falls.
            for store in lab.stores:
                with open_files(store.socket, timeout_s=PATIENCE_S) as replica:
                    replica.old_at("/nothing", 0)
            return [proc.written_bytes(pid) for pid in pids]

        def bytes_per_write(write: Callable[[bytes], object]) -> float:
            before = written()
            for _ in range(count):
                write(os.urandom(100))
                time.sleep(WRITE_INTERVAL_S)
            shares = [(end - start) // count for start, end in zip(before, written(), strict=True)]
            print(f"bytes for a write: daemons {shares[:3]}, stores {shares[3:]}", flush=True)
            return sum(shares)

        by_socket = bytes_per_write(lambda data: files.put("/busy", data))
        by_api = bytes_per_write(put)
        with lab.nodes[1].client() as daemon:
            latest = daemon.history(kinds="token_write")[-1].text
    print(f"bytes on disk for a write: {by_socket:.0f} by socket, {by_api:.0f} by API: {by_api / by_socket:.2f} times")
    print(f"the latest event: {latest}")


def _cpu_s(store: int) -> float:
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return commands.ru_utime + commands.ru_stime + proc.cpu_ns(store) / 1e9


def quiet_restore(python: str, count: int) -> None:
    """Overwrite a file, write others `count` times, and print what it takes to restore the first."""
    with _cluster(python, "hake") as lab, open_files(lab.stores[0].socket, timeout_s=PATIENCE_S) as files:
        store = lab.stores[0]
        files.put("/quiet", b"right")
        # --at takes whole seconds.
        time.sleep(1.0)
        at = format_time(time.time_ns())
        files.put("/quiet", b"wrong")
        for first in range(0, count, STEPS):
            steps = [{"do": "put", "path": f"/busy-{number}", "data": b"%d" % first} for number in range(STEPS)]
            files.change(steps, timeout_s=PATIENCE_S)
        # The last writes reach the database before the measurement.
        files.old_at("/nothing", 0)
        command = [python, "-m", "totemd.cli.ctl", "files", f"--socket={store.socket}", "restore", "--at", at, "/quiet"]
        began = time.monotonic()
        cpu_before_s = _cpu_s(store.pid)
        status = subprocess.run(command, check=False, timeout=PATIENCE_S).returncode
        cost = f"{time.monotonic() - began:.2f} s, {_cpu_s(store.pid) - cpu_before_s:.2f} s of CPU"
        print(f"restore after {count} other writes: {cost}, exit status {status}")
        if files.get("/quiet").data != b"right":
            raise SystemExit("the file was not restored")
