"""Measure the cost of idle floating addresses, in a network namespace of its own. Needs root."""

import argparse
import ctypes
import subprocess
import time
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import trio

from totemd.ha.runner.address_removal import marked, remove_floating
from totemd.ha.runner.addresses import Network
from totemd.host.addresses import AddressMonitor
from totemd.host.clock import clock

CLONE_NEWNET = 0x40000000
SETUP = """\
link add eth0 up type veth peer name eth1
link set eth1 arp off up
address add 10.1.0.1/24 dev eth0
address add fd01::1/64 dev eth0 nodad
"""
KINDS = {"ipv4": "10.1.0.{}/24", "ipv6": "fd01::{}/64", "foreign": "10.2.0.{}/24"}
SERVICES = 100
STEP_S = 0.2
WARM_UP_S = 6
MEASURE_S = 30


async def measure(pattern: str, ahead_s: float) -> None:
    async def hold(seconds: float) -> None:
        for _ in range(round(seconds / STEP_S)):
            deadline = clock() + ahead_s
            for group in groups:
                group.expire_at(deadline)
            await trio.sleep(STEP_S)

    network = Network()
    groups = [network.group([pattern.format(10 + number)], "eth0", lambda: None) for number in range(SERVICES)]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(network.run)
        began = clock()
        for group in groups:
            group.add(clock() + ahead_s)
        print(f"adding {SERVICES} addresses: {(clock() - began) * 1000:.0f} ms")
        await hold(WARM_UP_S)
        with closing(AddressMonitor()) as daemon:
            began, used = clock(), time.process_time()
            await hold(MEASURE_S)
            print(f"idle: {(time.process_time() - used) / (clock() - began):.2%} of a core")
            print(f"the daemon's address monitor was woken: {daemon.forget()}")
        assert all(group.remains() for group in groups)
        began = clock()
        remove_floating(marked())
        print(f"removing them: {(clock() - began) * 1000:.0f} ms")
        assert not marked()
        nursery.cancel_scope.cancel()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=KINDS)
    parser.add_argument("--ahead", type=float, default=5, help="seconds of grace plus stop timeout (default: 5)")
    arguments = parser.parse_args()
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        parser.error("cannot create a network namespace: run this as root")
    subprocess.run(["ip", "-batch", "-"], input=SETUP, text=True, check=True)
    with TemporaryDirectory(dir="/dev/shm") as run, patch("totemd.ha.runner.address_removal.RUN", Path(run)):
        trio.run(measure, KINDS[arguments.kind], arguments.ahead)


if __name__ == "__main__":
    main()
