"""totemd on Debian's Python for other architectures: i386 on this kernel, and the others under qemu-user."""

import os
import platform
import shutil
import subprocess
from functools import cache

import pytest

from totemd.client import open_files
from totemd_lab.configuration import RingSettings
from totemd_lab.foreign import ForeignPython
from totemd_lab.loopback import LoopbackCluster, Witness, managed_cluster, retry_until, wait_for_state
from totemd_lab.loopback.programs import wait_writable

pytestmark = [
    pytest.mark.root,
    pytest.mark.slow,
    pytest.mark.installs,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not shutil.which("apt-get") or platform.machine() != "x86_64", reason="needs Debian on x86-64"),
]

# With these options, this machine's gcc reads another architecture's headers, and lays out their types.
COMPILER_OPTIONS = {
    "i386": ["-m32"],
    "armhf": ["-m32", "-malign-double", "-U__i386__", "-D__ARM_EABI__"],
    "arm64": ["-U__x86_64__"],
    "ppc64el": ["-U__x86_64__", "-D__powerpc64__", "-D__LITTLE_ENDIAN__"],
}
PRINT_ASSERTIONS = """
from contextlib import suppress
from totemd.daemon import syscalls
from totemd.files.mount import reclaim
from totemd.files.store import kernel_writes
from totemd.ha.mounts import seal, stack, users
from totemd.ha.runner import watchdog
from totemd.ha.runner.guests.qemu import channel
from totemd.host import addresses, netlink, portability
from totemd.host.shortage import deadline, memory

values = {
    "__NR_fsconfig": reclaim._SYS_FSCONFIG,
    "__NR_fspick": reclaim._SYS_FSPICK,
    "__NR_open_tree": seal._SYS_OPEN_TREE,
    "FS_IOC_GETFLAGS": portability._FS_IOC_GETFLAGS,
    "FS_IOC_SETFLAGS": portability._FS_IOC_SETFLAGS,
    "LOOP_CLR_FD": stack._LOOP_CLR_FD,
    "LOOP_GET_STATUS64": stack._LOOP_GET_STATUS64,
    "MCL_CURRENT": memory._CURRENT,
    "MCL_FUTURE": memory._FUTURE,
    "MCL_ONFAULT": memory._ON_FAULT,
    "SIOCGIFFLAGS": addresses.SIOCGIFFLAGS,
    "SIOCGIFHWADDR": addresses.SIOCGIFHWADDR,
    "SIOCGIFMTU": addresses.SIOCGIFMTU,
    "SO_ATTACH_FILTER": netlink._SO_ATTACH_FILTER,
    "SO_MAX_PACING_RATE": channel._SO_MAX_PACING_RATE,
    "WDIOC_GETSUPPORT": watchdog.WDIOC_GETSUPPORT,
    "WDIOC_SETTIMEOUT": watchdog.WDIOC_SETTIMEOUT,
    "sizeof(struct io_event)": kernel_writes._EVENT.size,
    "sizeof(struct iocb)": kernel_writes._IOCB.size,
    "sizeof(struct itimerspec)": deadline._ITIMERSPEC.size,
    "sizeof(struct loop_info64)": stack._LOOP_INFO.size,
    "sizeof(struct statx)": users._STATX_DEVICE.size,
    "sizeof(struct watchdog_info)": watchdog._INFO.size,
    "__builtin_offsetof(struct tcp_info, tcpi_min_rtt) + 4": channel._TCP_INFO.size,
}
if syscalls.FUTEX_NUMBER >= 0:
    values["__NR_futex"] = syscalls.FUTEX_NUMBER
# qemu-user has no asynchronous IO, so only see which calls would be made.
kernel_writes.KernelWrites._call = lambda *_: 0
with suppress(OSError):
    writes = kernel_writes.KernelWrites(bell=-1)
    values["__NR_io_setup"] = writes._setup.value
    values["__NR_io_destroy"] = writes._destroy.value
    values["__NR_io_getevents"] = writes._events.value
    values["__NR_io_submit"] = writes._submit.value

print("#include <asm/socket.h>")
for header in "aio_abi fs loop mman sockios stat tcp time unistd watchdog".split():
    print(f"#include <linux/{header}.h>")
for expression, value in values.items():
    print(f'_Static_assert({expression} == {value}, "{expression} is not {value}");')
"""
CHECK_REPLACEMENT = """
from totemd.cli import replace_corosync
try:
    replace_corosync._check_clients_can_connect()
except replace_corosync.CommandError as error:
    print(error)
"""


@pytest.fixture(scope="module")
def python_for(tmp_path_factory):
    return cache(lambda architecture: ForeignPython(architecture, tmp_path_factory.mktemp(architecture)))


def write(node, path, content):
    wait_writable([node.store])
    with open_files(node.store.socket) as files:
        files.put(path, content)


def read(node, path):
    wait_writable([node.store])
    with open_files(node.store.socket) as files:
        return files.get(path).data


@pytest.mark.parametrize("architecture", COMPILER_OPTIONS)
def test_numbers_and_sizes_match_the_kernel_headers(python_for, architecture):
    foreign = python_for(architecture)
    headers = foreign.root / "usr/include"
    triplet = foreign.output("import sys; print(sys.implementation._multiarch)").strip()
    command = ["gcc", *COMPILER_OPTIONS[architecture], "-nostdinc", f"-I{headers}", f"-I{headers / triplet}"]
    assertions = foreign.output(PRINT_ASSERTIONS)
    assert "_Static_assert" in assertions
    subprocess.run([*command, "-fsyntax-only", "-xc", "-"], input=assertions, text=True, timeout=60, check=True)


def test_an_arm64_witness_decides_which_of_two_x86_nodes_continues(python_for, tmp_path):
    arm = python_for("arm64")
    arm.add_wheels("aarch64")
    assert arm.output("import os; print(os.uname().machine)") == "aarch64\n"
    with Witness(tmp_path, arm.python) as witness, managed_cluster(tmp_path, 2, token_ms=2000) as cluster:
        hake, ling = cluster.nodes
        cluster.start_stores()
        witness.enrol(hake.socket, ling.socket)

        for survivor, victim in ((hake, ling), (ling, hake)):
            retry_until("the witness covers the files", lambda: covers_files(cluster), 60)
            victim.kill()
            wait_for_state("holding", survivor.socket)
            cluster.wait_quorate([survivor])
            write(survivor, f"/{survivor.name}", b"written alone")

            # The decision outlasts a crash of the witness: the node that has missed the write gets no quorum.
            survivor.kill()
            witness.kill()
            witness.start()
            victim.start()
            wait_for_state("stale", victim.socket)
            assert not victim.status()["quorate"]

            survivor.start()
            wait_for_state("ready", hake.socket, ling.socket)
            assert read(victim, f"/{survivor.name}") == b"written alone"
        witness.stop_cleanly()


def covers_files(cluster):
    return all(node.status()["witness"]["covers_files"] for node in cluster.nodes)


def test_a_32_bit_node_on_a_64_bit_kernel_keeps_its_writes(python_for, tmp_path):
    i386 = python_for("i386")
    assert i386.output("import os, sys; print(os.uname().machine, sys.maxsize)") == f"x86_64 {2**31 - 1}\n"
    contents = {f"/{size}": os.urandom(size) for size in (1, 100, 5000, 500_000)}
    with LoopbackCluster(tmp_path) as cluster:
        cluster.configure_by_hand(2, RingSettings("udpu", token_ms=3000))
        node_32, node_64 = cluster.nodes
        node_32.python = i386.python
        node_32.store.python = i386.python
        cluster.start()
        cluster.start_stores()
        for path, content in contents.items():
            write(node_32, path, content)
        for store in cluster.stores:
            store.kill()
        cluster.start_stores()
        for node in (node_32, node_64):
            assert {path: read(node, path) for path in contents} == contents


def test_a_32_bit_host_may_not_replace_corosync(python_for):
    assert "not supported on the 32-bit x86_64 architecture" in python_for("i386").output(CHECK_REPLACEMENT)
