"""Measure what one client's large job, or idle watches and leases, cost the other clients of the shared files (root).

Each job runs twice on the first of three new nodes. During the first run, a client on each node holds a lock and makes
small writes. During the second, the third node loses power while it holds a lock and runs a service. The lock's
failover lasts until a client on the first node has written a file with it, and the service's until that node starts it.
Each node has the real runner's core, with units that exist only in memory. Exits with 1 if a target is missed.

jobs: remove (rm -r), restore (of a removed tree), flood (writes of 1 MiB), each also as JOB-slow on slow ports;
watches; leases (the CPU time that held leases cost the stores and the clients)
"""

import multiprocessing
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from statistics import median
from threading import Event
from types import SimpleNamespace

import trio
from anyio.from_thread import start_blocking_portal

from bench_script import parser_for
from files_at_size import MIB, PATIENCE_S, fill, three_stores, written_bytes
from service_site import FakeHost, Site
from totemd.cli.files.times import format_time
from totemd.client import Files, TotemdClientError, files, open_files, open_files_async
from totemd.ha.core.model.paths import ROOT
from totemd_lab import proc
from totemd_lab.namespaces import NamespaceCluster, TotemdNode
from totemd_lab.scarcity import Capacity, slow_port
from totemd_lab.waiting import wait_until

JOBS = [f"{job}{ports}" for job in ("remove", "restore", "flood") for ports in ("", "-slow")] + ["watches", "leases"]
HOLDERS = ["blocking-1", "blocking-50", "async-1", "async-50"]
"""The kind and the number of the clients that share the leases."""
WRITE_TARGET_S, FAILOVER_TARGET_S, WATCHES_TARGET = 0.5, 1.0, 1.1
LEASES_TARGET_PERCENT = 2.0
LEASE_S = 3.0
AFTERMATH_S = 3.0
"""The small writes go on for this long after the job, while the stores update their databases."""
REST_S = 12.0
"""After a removal they go on until the stores have given memory back."""
FAILOVER_MAX_S = 30.0
WRITES_PER_CONNECTION, WATCHES_PER_CONNECTION = 16, 20


@dataclass(frozen=True)
class Sizes:
    remove_files: int
    restore_files: int
    restore_mib: int
    flood_mib: int
    flood_s: float


def totemctl(node: TotemdNode, *words: str) -> list[str]:
    return [str(Path(node.python).with_name("totemctl")), "files", "--socket", str(node.store_socket), *words]


def execute(argv: list[str]) -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    os.execv(argv[0], argv)


async def flood(socket: Path, mib: int, seconds: float) -> None:
    """Keep `mib` writes of 1 MiB in flight."""
    content = os.urandom(MIB - 8)

    async def connection(numbers: range) -> None:
        async def write(number: int) -> None:
            while True:
                try:
                    await there.call(files.put(f"/flood{number}", os.urandom(8) + content, timeout_s=PATIENCE_S))
                except TotemdClientError:
                    await trio.sleep(0.2)

        async with open_files_async(socket, name="flood") as there, trio.open_nursery() as writers:
            for number in numbers:
                writers.start_soon(write, number)

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for first in range(0, mib, WRITES_PER_CONNECTION):
                nursery.start_soon(connection, range(first, min(mib, first + WRITES_PER_CONNECTION)))


def prepare(job: str, nodes: list[TotemdNode], sizes: Sizes) -> Callable[[], None]:
    """Create what the job needs, and return the job."""
    node, remove = nodes[0], totemctl(nodes[0], "rm", "-r", "/bulk")
    if job == "flood":
        return partial(trio.run, flood, node.store_socket, sizes.flood_mib, sizes.flood_s)
    with open_files(node.store_socket, timeout_s=PATIENCE_S) as there:
        there.set_limits(total_bytes=4096 * MIB, entries=4_000_000)
        if not any(entry.path == "/bulk" for entry in there.call(files.entries("/")).entries):
            there.make_directory("/bulk")
            if job == "remove":
                fill(there, sizes.remove_files, 100 * sizes.remove_files, "/bulk")
            else:
                fill(there, sizes.restore_files, sizes.restore_mib * MIB, "/bulk")
    argv = remove
    if job == "restore":
        # --at takes whole seconds.
        time.sleep(1.0)
        argv = totemctl(node, "restore", "--at", format_time(time.time_ns()), "/bulk")
        subprocess.run(remove, check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_S)
    for one in nodes:
        written_bytes(one)
    return partial(execute, argv)


@contextmanager
def running(job: Callable[[], None]) -> Iterator[multiprocessing.process.BaseProcess]:
    process = multiprocessing.get_context("spawn").Process(target=job)
    process.start()
    try:
        yield process
    finally:
        process.kill()
        process.join()


def bystander(node: TotemdNode, stop: Event) -> tuple[float, int, bool]:
    """Return the longest small write, the number of failed ones, and whether a lock was lost."""
    longest_s, failed, is_lost = 0.0, 0, True
    with (
        suppress(TotemdClientError),
        open_files(node.store_socket, timeout_s=PATIENCE_S) as there,
        there.lock(node.name, lease_s=LEASE_S) as lock,
    ):
        while not stop.wait(0.02):
            began = time.monotonic()
            try:
                there.put(f"/small-{node.name}", os.urandom(100))
            except TotemdClientError:
                failed += 1
            longest_s = max(longest_s, time.monotonic() - began)
        lock.check()
        is_lost = False
    return longest_s, failed, is_lost


def disturb(name: str, nodes: list[TotemdNode], job: Callable[[], None]) -> bool:
    """Print what other clients notice of the job. Return whether that meets the targets."""
    stop, began = Event(), time.monotonic()
    with ThreadPoolExecutor(len(nodes)) as pool:
        clients = [pool.submit(bystander, node, stop) for node in nodes]
        try:
            with running(job) as process:
                process.join(PATIENCE_S)
            took_s = time.monotonic() - began
            time.sleep(REST_S if name.startswith("remove") else AFTERMATH_S)
        finally:
            stop.set()
    longest_s, failed, lost = zip(*(client.result() for client in clients), strict=True)
    assert nodes[0].store is not None
    used = proc.memory(nodes[0].store.pid)
    print(
        f"{name}: {took_s:.1f} s, exit status {process.exitcode}; longest small write by node "
        f"{', '.join(f'{one:.2f}' for one in longest_s)} s; {sum(failed)} failed; {sum(lost)} locks lost; "
        f"store's memory {used.resident // MIB} MiB, {used.peak // MIB} at most",
        flush=True,
    )
    return max(longest_s) <= WRITE_TARGET_S and not any((*failed, *lost, process.exitcode))


@contextmanager
def service(nodes: list[TotemdNode]) -> Iterator[Site]:
    """Run a service with the default timing on the last node. The first is next in line."""
    with start_blocking_portal() as portal:
        site = Site([FakeHost(portal, node, SimpleNamespace(socket=node.store_socket)) for node in nodes])
        try:
            for host in site.hosts:
                host.boot()
            site.ctl(f"service add web --unit web.service --prefer {nodes[-1].name},{nodes[0].name} --timeout 60")
            assert site.active() == [nodes[-1].name]
            yield site
        finally:
            portal.call(portal.stop, True)


def lock_failover_s(there: Files, began: float) -> float:
    while (left_s := began + FAILOVER_MAX_S - time.monotonic()) > 0:
        with suppress(TotemdClientError), there.lock("service", wait_s=left_s) as lock:
            there.put("/owner", b"heir", if_held=lock)
            return time.monotonic() - began
        time.sleep(0.02)
    return inf


def failover_s(lab: NamespaceCluster, job: Callable[[], None] | None) -> dict[str, float]:
    """Cut the owner's power once the job has begun to write, and time the takeover of its lock and its service."""
    heir, _, owner = lab.totemds
    with service(lab.totemds) as site, ExitStack() as stack:
        there = stack.enter_context(open_files(heir.store_socket, timeout_s=PATIENCE_S))
        with open_files(owner.store_socket, timeout_s=PATIENCE_S) as holder:
            token = holder.call(files.lock_acquire("service", round(1000 * LEASE_S), wait_s=FAILOVER_MAX_S))
        if job is not None:
            changes = stack.enter_context(there.watch())
            process = stack.enter_context(running(job))
            # A store that stops answering has begun too. The renewals leave as much of the lease as without a job.
            with suppress(TotemdClientError), open_files(owner.store_socket, timeout_s=0.2) as holder:
                while process.is_alive():
                    if (change := changes.next_change(0.05)) and not change.path.startswith(ROOT):
                        break
                    holder.call(files.lock_renew("service", token, timeout_s=0.2))
        began = time.monotonic()
        lab.power_off(owner)
        site.hosts[-1].halt()
        lock_s = stack.enter_context(ThreadPoolExecutor(1)).submit(lock_failover_s, there, began)
        has_moved = wait_until(lambda: heir.name in site.active(), FAILOVER_MAX_S, 0.02)
        return {"service": time.monotonic() - began if has_moved else inf, "lock": lock_s.result()}


def measure_job(name: str, lab: NamespaceCluster, sizes: Sizes, mbit: float, idle_s: dict[str, float]) -> bool:
    """Run a job beside small writes, and with `idle_s` again during a failover. Return whether it met the targets."""

    @contextmanager
    def prepared() -> Iterator[Callable[[], None]]:
        job = prepare(name.removesuffix("-slow"), lab.totemds, sizes)
        with ExitStack() as ports:
            for node in lab.nodes if name.endswith("-slow") else ():
                ports.enter_context(slow_port(lab, node, Capacity(mbit, 256)))
            yield job

    with prepared() as job:
        is_met = disturb(name, lab.totemds, job)
    if not idle_s:
        return is_met
    with prepared() as job:
        took_s = failover_s(lab, job)
    for what, seconds in took_s.items():
        print(f"{name}: {what}'s failover {seconds:.2f} s ({seconds - idle_s[what]:+.2f} s)", flush=True)
    return is_met and all(took_s[what] <= idle_s[what] + FAILOVER_TARGET_S < inf for what in took_s)


def write_cpu_ms(node: TotemdNode) -> float:
    """Return the store's CPU time for one change, in a mix of creating, overwriting and removing."""
    assert node.store is not None
    written_bytes(node)
    with open_files(node.store_socket) as there:
        count, before, until = 0, proc.cpu_ns(node.store.pid), time.monotonic() + 1.0
        while time.monotonic() < until:
            there.put("/watched/busy", os.urandom(100))
            there.put("/watched/busy", os.urandom(100))
            there.remove("/watched/busy")
            count += 3
        return (proc.cpu_ns(node.store.pid) - before) / count / 1e6


def measure_watches(node: TotemdNode, count: int) -> bool:
    """Compare writes without and with watches of their sibling paths, in turns."""
    with open_files(node.store_socket) as there:
        there.make_directory("/watched")
    without, beside = [], []
    for _ in range(5):
        without.append(write_cpu_ms(node))
        with ExitStack() as stack:
            for number in range(count):
                if number % WATCHES_PER_CONNECTION == 0:
                    there = stack.enter_context(open_files(node.store_socket))
                there.call(files.watch(f"/watched/idle{number}"))
            beside.append(write_cpu_ms(node))
    ratio = median(beside) / median(without)
    print(f"watches: store's CPU per write {median(without):.3f} ms; {ratio:.2f} times that beside {count} idle ones")
    return ratio <= WATCHES_TARGET


def hold_leases(socket: Path, count: int, clients: int, lease_s: float) -> None:
    """Take leases in the course of a quarter lease, so that they are due at different times, and keep them."""
    with ExitStack() as stack:
        holders = [stack.enter_context(open_files(socket)) for _ in range(clients)]
        for number in range(count):
            stack.enter_context(holders[number % clients].lease(lease_s))
            time.sleep(lease_s / 4 / count)
        time.sleep(PATIENCE_S)


async def hold_leases_async(socket: Path, count: int, clients: int, lease_s: float) -> None:
    async with AsyncExitStack() as stack:
        holders = [await stack.enter_async_context(open_files_async(socket)) for _ in range(clients)]
        for number in range(count):
            await stack.enter_async_context(holders[number % clients].lease(lease_s))
            await trio.sleep(lease_s / 4 / count)
        await trio.sleep(PATIENCE_S)


def hold_leases_with_trio(socket: Path, count: int, clients: int, lease_s: float) -> None:
    trio.run(hold_leases_async, socket, count, clients, lease_s)


def cpu_percent(pids: list[int], seconds: float) -> list[float]:
    """Return the share of a core that each process uses during the next `seconds`."""
    before = [proc.cpu_ns(pid) for pid in pids]
    time.sleep(seconds)
    return [(proc.cpu_ns(pid) - used) / seconds / 1e7 for pid, used in zip(pids, before, strict=True)]


def measure_leases(python: str, count: int, lease_s: float, holders: list[str]) -> bool:
    """Print the CPU time that leases cost while they are only held. One process has all the clients."""
    is_met = True
    for holder in holders:
        kind, clients = holder.split("-")
        hold = hold_leases if kind == "blocking" else hold_leases_with_trio
        with three_stores(python) as lab, open_files(lab.totemds[0].store_socket) as there:
            node = lab.totemds[0]
            with running(partial(hold, node.store_socket, count, int(clients), lease_s)) as process:
                wait_until(lambda: len(there.locks()) == count, PATIENCE_S, 0.5)
                time.sleep(lease_s / 4)
                found = [process.pid, node.pid, *(one.store and one.store.pid for one in lab.totemds)]
                pids = [pid for pid in found if pid]
                assert pids == found, "a process has not started"
                client, daemon, store, *others = cpu_percent(pids, lease_s)
                held = len(there.locks())
        print(
            f"leases: {held} of {count} held, {holder}; % of a core: their store {store:.1f}, "
            f"its daemon {daemon:.1f}, another store {max(others):.1f}, the clients {client:.1f}",
            flush=True,
        )
        is_met &= held == count and store <= LEASES_TARGET_PERCENT
    return is_met


def main() -> None:
    """Parse the arguments and run the benchmark."""
    parser = parser_for(__doc__, python=True)
    add = partial(parser.add_argument, help="default: %(default)s")
    add("--jobs", nargs="+", choices=JOBS, default=["remove", "restore", "flood", "flood-slow", "watches", "leases"])
    add("--remove-files", type=int, default=200_000)
    add("--restore-files", type=int, default=20_000)
    add("--restore-mib", type=int, default=128)
    add("--flood-mib", type=int, default=64)
    add("--flood-seconds", type=float, default=12.0)
    add("--slow-mbit", type=float, default=100.0)
    add("--watches", type=int, default=10_000)
    add("--leases", type=int, default=1000)
    add("--lease-seconds", type=float, default=10.0)
    add("--holders", nargs="+", choices=HOLDERS, default=HOLDERS)
    add("--no-failover", action="store_true", help="run each job only once")
    given = parser.parse_args()
    sizes = Sizes(given.remove_files, given.restore_files, given.restore_mib, given.flood_mib, given.flood_seconds)
    idle_s, missed = {}, []
    if not given.no_failover and set(given.jobs) - {"watches", "leases"}:
        with three_stores(given.python) as lab:
            idle_s = failover_s(lab, None)
        for what, seconds in idle_s.items():
            print(f"idle: {what}'s failover {seconds:.2f} s", flush=True)
    for name in given.jobs:
        if name == "leases":
            if not measure_leases(given.python, given.leases, given.lease_seconds, given.holders):
                missed.append(name)
            continue
        is_met = False
        with three_stores(given.python) as lab:
            try:
                if name == "watches":
                    is_met = measure_watches(lab.totemds[0], given.watches)
                else:
                    is_met = measure_job(name, lab, sizes, given.slow_mbit, idle_s)
            except (TotemdClientError, subprocess.SubprocessError) as error:
                print(f"{name}: failed: {error}", flush=True)
        if not is_met:
            missed.append(name)
    if missed:
        raise SystemExit(f"targets missed: {', '.join(missed)}")


if __name__ == "__main__":
    main()
