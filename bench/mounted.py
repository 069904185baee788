"""The mount on three nodes: nginx under replacement, large directories, and write latency.

nginx      One node serves a file from its mount while another replaces it, by rename and by rewriting. Exit status 1
           if a response is not one whole version, or is older than the last one acknowledged before its request.
directory  `ls -l` and `rm -r` of many files, compared with as many removals through the store's socket.
latency    Overwriting a small file, back to back and after pauses; with --beside, alternating with another version.

Needs root, /dev/fuse and nginx. It runs in network and mount namespaces of its own, with nginx on their loopback.
"""

import argparse
import http.client
import os
import statistics
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from threading import Event

from bench_script import parser_for
from files_at_size import STEPS, three_nodes
from totemd.client import open_files
from totemd_bench.files import mounted
from totemd_lab import proc
from totemd_lab.namespaces import TotemdNode
from totemd_lab.places import Machine
from totemd_lab.waiting import wait_until

PARTS = ("nginx", "directory", "latency")
PORT = 8080
CLIENTS = 4
ROUNDS = 20
WRITES = 10
"""Writes per round of the latency measurement."""

NGINX = """
daemon off; user root; worker_processes 2; pid {home}/nginx.pid; error_log {home}/error.log;
events {{}}
http {{
  access_log off;
  client_body_temp_path {home}; proxy_temp_path {home}; fastcgi_temp_path {home};
  uwsgi_temp_path {home}; scgi_temp_path {home};
  server {{
    listen 127.0.0.1:{port};
    location /read/ {{ alias {root}/; sendfile off; }}
    location /sendfile/ {{ alias {root}/; sendfile on; }}
  }}
}}
"""


def page(version: int) -> bytes:
    """Each version has its own bytes and length, from 8 B to 200 kB."""
    return b"%07d\n" % version * (1 + version * 7919 % (25_000 if version % 4 == 0 else 500))


@contextmanager
def serving(program: str, root: Path, home: Path) -> Iterator[None]:
    """Run nginx."""
    (home / "nginx.conf").write_text(NGINX.format(home=home, root=root, port=PORT))
    with subprocess.Popen([program, "-e", home / "error.log", "-c", home / "nginx.conf"]) as nginx:
        try:
            if not wait_until((home / "nginx.pid").exists, 30.0):
                raise SystemExit("nginx has not started")
            yield
        finally:
            nginx.terminate()


def fetch(url: str, acknowledged: list[int], done: Event) -> tuple[Counter[str], set[int]]:
    """Request the file until `done`; return the verdicts and the versions seen."""
    verdicts, versions = Counter[str](), set[int]()
    with closing(http.client.HTTPConnection("127.0.0.1", PORT, timeout=30)) as connection:
        while not done.is_set():
            oldest = acknowledged[0]
            try:
                connection.request("GET", url)
                response = connection.getresponse()
                body = response.read()
            except (OSError, http.client.HTTPException) as error:
                verdicts[type(error).__name__] += 1
                connection.close()
                continue
            if response.status != http.HTTPStatus.OK:
                verdicts[f"status {response.status}"] += 1
            elif not body[:7].isdigit() or body != page(int(body[:7])):
                verdicts["torn"] += 1
            else:
                verdicts["good" if int(body[:7]) >= oldest else "stale"] += 1
                versions.add(int(body[:7]))
    return verdicts, versions


def replace_while_served(file: Path, times: int, *, renames: bool) -> bool:
    """Replace a file repeatedly while nginx serves it; return whether all responses were correct."""
    file.write_bytes(page(0))
    acknowledged, done = [0], Event()
    with ThreadPoolExecutor(CLIENTS) as pool:
        urls = [f"/{'sendfile' if number % 2 else 'read'}/{file.name}" for number in range(CLIENTS)]
        clients = [pool.submit(fetch, url, acknowledged, done) for url in urls]
        try:
            for version in range(1, times + 1):
                written = file.with_suffix(".new") if renames else file
                written.write_bytes(page(version))
                if renames:
                    written.rename(file)
                acknowledged[0] = version
        finally:
            done.set()
    verdicts = sum((client.result()[0] for client in clients), Counter[str]())
    seen = len(set[int]().union(*(client.result()[1] for client in clients)))
    how = "rename" if renames else "rewriting"
    print(f"nginx, {times} replacements by {how}: {dict(verdicts)}, {seen} versions seen", flush=True)
    return set(verdicts) == {"good"}


def cpu_s() -> float:
    """Return the CPU time of all processes below this one: daemons, stores, mounts and the programs that have ended."""
    ticks, waiting = 0, [os.getpid()]
    while waiting:
        pid = waiting.pop()
        ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
        waiting += proc.children(pid)
    return ticks / os.sysconf("SC_CLK_TCK")


def timed(name: str, work: Callable[..., object], *arguments: object) -> None:
    """Run `work` and print its elapsed time and CPU time."""
    began, before_s = time.monotonic(), cpu_s()
    work(*arguments)
    print(f"{name}: {time.monotonic() - began:.1f} s, {cpu_s() - before_s:.1f} s of CPU on all nodes", flush=True)


def directory(socket: Path, mounts: dict[str, Path], count: int) -> None:
    """List and remove a large directory."""
    paths = [f"/many/{number}" for number in range(count)]
    with open_files(socket) as files:

        def fill() -> None:
            files.make_directory("/many")
            for first in range(0, count, STEPS):
                files.change([{"do": "put", "path": path, "data": b"x"} for path in paths[first : first + STEPS]])

        def run(*words: object) -> None:
            subprocess.run(list(map(str, words)), stdout=subprocess.DEVNULL, check=True, timeout=3600)

        for name, mount in mounts.items():
            fill()
            timed(f"{name}: ls -l of {count} files", run, "ls", "-l", mount / "many")
            timed(f"{name}: rm -r of {count} files", run, "rm", "-r", mount / "many")
        fill()
        timed(f"{count} removals through the socket", lambda: [files.remove(path) for path in (*paths, "/many")])


def latency(mounts: dict[str, Path]) -> None:
    """Overwrite 100 bytes through each mount in turns."""
    for pause_s in (0.0, 0.1):
        took: dict[str, list[float]] = {name: [] for name in mounts}
        for _ in range(ROUNDS):
            for name, mount in mounts.items():
                for number in range(WRITES):
                    time.sleep(pause_s)
                    began = time.monotonic()
                    with (mount / f"small-{number % 4}").open("wb", buffering=0) as file:
                        file.write(os.urandom(100))
                    took[name].append(time.monotonic() - began)
        medians = ", ".join(f"{name} {statistics.median(times) * 1000:.2f} ms" for name, times in took.items())
        print(f"median write, {pause_s * 1000:g} ms apart: {medians}", flush=True)


def measure(nodes: list[TotemdNode], opened: ExitStack, arguments: argparse.Namespace) -> bool:
    """Run the chosen parts. False: nginx has sent a broken response."""

    def mount(node: TotemdNode, name: str, python: str) -> Path:
        return opened.enter_context(mounted(Machine(), python, node.store_socket, node.directory / name))

    here, there = (mount(node, "mount", node.python) for node in nodes[:2])
    mounts, is_good = {"this version": here}, True
    if arguments.beside:
        mounts["beside"] = mount(nodes[0], "beside", arguments.beside)
    parts = arguments.only or PARTS
    if "nginx" in parts:
        with serving(arguments.nginx, here, nodes[0].directory):
            for renames in (True, False):
                is_good &= replace_while_served(there / "page", arguments.times, renames=renames)
    if "latency" in parts:
        latency(mounts)
    if "directory" in parts:
        directory(nodes[0].store_socket, mounts, arguments.files)
    return is_good


def main() -> int:
    """Parse the arguments and run the benchmark."""
    parser = parser_for(__doc__, python=True)
    parser.add_argument("--only", action="append", choices=PARTS, help="run this part; may be repeated")
    parser.add_argument("--times", type=int, default=1000, help="replacements of each kind (default 1000)")
    parser.add_argument("--files", type=int, default=20_000, help="files in the large directory (default 20000)")
    parser.add_argument("--nginx", default="nginx", help="the nginx program")
    parser.add_argument("--beside", metavar="PYTHON", help="an interpreter with another version of the mount")
    parser.add_argument("--unshared", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if not arguments.unshared:
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv, "--unshared"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with three_nodes(arguments.python) as nodes, ExitStack() as opened:
        return 0 if measure(nodes, opened, arguments) else 1


if __name__ == "__main__":
    sys.exit(main())
