"""totemd's numbers for other architectures, and a witness on ARM64 under qemu-user."""

import platform
import shutil
import subprocess
import sys

import pytest

from totemd.client import open_files
from totemd_lab import foreign
from totemd_lab.loopback import Witness, managed_cluster, retry_until, wait_for_state
from totemd_lab.loopback.programs import wait_writable
from totemd_lab.requirements import refuse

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
MACHINES = {"i386": "x86_64", "armhf": "armv7l", "arm64": "aarch64", "ppc64el": "ppc64le"}
"""What `uname` says. The 32-bit x86 system has a 64-bit kernel."""
PRETEND = """
import os, sys
uname = os.uname_result((*os.uname()[:4], {machine!r}))
os.uname = lambda: uname
sys.maxsize = 2 ** ({bits} - 1) - 1
"""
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
    "sizeof(struct loop_info64)": stack._LOOP_INFO.size,
    "sizeof(struct statx)": users._STATX_DEVICE.size,
    "sizeof(struct watchdog_info)": watchdog._INFO.size,
    "__builtin_offsetof(struct tcp_info, tcpi_min_rtt) + 4": channel._TCP_INFO.size,
}
# These depend on the size of this Python's C types.
if sys.maxsize > 2**32:
    values["FS_IOC_GETFLAGS"] = portability._FS_IOC_GETFLAGS
    values["FS_IOC_SETFLAGS"] = portability._FS_IOC_SETFLAGS
    values["sizeof(struct itimerspec)"] = deadline._ITIMERSPEC.size
if syscalls.FUTEX_NUMBER >= 0:
    values["__NR_futex"] = syscalls.FUTEX_NUMBER
# The numbers mean other calls on this machine.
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


def output_as_on(architecture, program):
    """Run a program to which this machine seems to have another architecture."""
    bits = 32 if "-m32" in COMPILER_OPTIONS[architecture] else 64
    pretend = PRETEND.format(machine=MACHINES[architecture], bits=bits)
    return subprocess.check_output([sys.executable, "-c", pretend + program], text=True, timeout=60)


def write(node, path, content):
    wait_writable([node.store])
    with open_files(node.store.socket) as files:
        files.put(path, content)


def read(node, path):
    wait_writable([node.store])
    with open_files(node.store.socket) as files:
        return files.get(path).data


@pytest.mark.parametrize("architecture", COMPILER_OPTIONS)
def test_numbers_and_sizes_match_the_kernel_headers(tmp_path, architecture):
    foreign.unpack(f"libc-{architecture}", tmp_path)
    headers = tmp_path / "usr/include"
    (libc,) = tmp_path.glob("lib/*/libc.so.6")
    own_headers = headers / libc.parent.name
    command = ["gcc", *COMPILER_OPTIONS[architecture], "-nostdinc", f"-I{headers}", f"-I{own_headers}"]
    assertions = output_as_on(architecture, PRINT_ASSERTIONS)
    assert "_Static_assert" in assertions
    subprocess.run([*command, "-fsyntax-only", "-xc", "-"], input=assertions, text=True, timeout=60, check=True)


def test_an_arm64_witness_decides_which_of_two_x86_nodes_continues(tmp_path, tmp_path_factory):
    if not shutil.which("micromamba"):
        refuse("needs micromamba, to get conda-forge's Python for ARM64")
    python = foreign.install_arm64_python(tmp_path_factory.mktemp("arm64"))
    assert subprocess.check_output([python, "-c", "import os; print(os.uname().machine)"], timeout=60) == b"aarch64\n"
    with Witness(tmp_path, python) as witness, managed_cluster(tmp_path, 2, token_ms=2000) as cluster:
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


def test_a_32_bit_host_may_not_replace_corosync():
    assert "not supported on the 32-bit x86_64 architecture" in output_as_on("i386", CHECK_REPLACEMENT)
