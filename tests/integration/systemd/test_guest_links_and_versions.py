"""A guest moves over slow and separate networks, to a newer QEMU, and beside the previous release."""

import re
import shutil
import sys
import time
import uuid
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace

import pytest
from test_virtual_machines import DEFINITION, MONITOR, UNIT, WRAPPER, Hypervisors, broken

from totemd_lab import faults, guest
from totemd_lab.booted import NAMES, NETWORK, ROOT, others
from totemd_lab.network import wire
from totemd_lab.places import Bridge, Machine, Process
from totemd_lab.released import PREVIOUS_RELEASE
from totemd_lab.requirements import require_release
from totemd_lab.scarcity import Capacity, slow_port

pytestmark = [pytest.mark.root, pytest.mark.systemd]

FILLED_MIB = 120
FILLED_BYTES = FILLED_MIB << 20
MARKER = uuid.uuid4().hex.encode()
MARKER_ADDRESS = (FILLED_MIB + guest.RESERVED_MIB) << 20
OPTIONS = (guest.memory_option(128), MONITOR, f"-device loader,file=/srv/guests/marker,addr={MARKER_ADDRESS}")
SLOW_LINK = Capacity(mbit_per_s=100, queue_kib=32 << 10)
"""A full queue takes 2.7 s to empty."""
SECOND_NETWORK = "203.0.113.{}/24"

# It needs its own C library. The link to that library's loader gives the process its usual name.
INSTALL_TRIXIE = f"""\
set -e
for deb in *.deb; do dpkg-deb --extract "$deb" /opt/trixie; done
ln -s usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2 /opt/trixie/qemu-system-x86_64
cat >wrapper <<'EOF'
#!/bin/sh
usr=/opt/trixie/usr
export QEMU_MODULE_DIR=$usr/lib/x86_64-linux-gnu/qemu
exec /opt/trixie/qemu-system-x86_64 --library-path $usr/lib/x86_64-linux-gnu $usr/bin/qemu-system-x86_64 \\
    -L $usr/share/qemu -L $usr/share/seabios "$@"
EOF
install wrapper {WRAPPER}
"""
INSTALL_UNITS = """\
rm -r /usr/local/lib/systemd/system
cp -r /lab/source/packaging/systemd /usr/local/lib/systemd/system
"""


@pytest.fixture(scope="module")
def hypervisors(tmp_path_factory):
    with ExitStack() as stack:
        # This is the default on physical hosts.
        site = Hypervisors(stack, tmp_path_factory.mktemp("shared"), failure_timeout_s=1)
        guest.build_disk(site.shared / "vm1.raw", FILLED_MIB, dirty_mib_per_s=0.5)
        (site.shared / "marker").write_bytes(MARKER * 1000)
        for host in site.nodes:
            host.install("qemu")
            host.write("/etc/qemu/bridge.conf", "allow br0\n")
        definition = "\n".join([(ROOT / "examples/qemu/vm1.qemu").read_text(), *OPTIONS])
        site.shell("hake", f"totemctl files mkdir -p /guests && cat >{DEFINITION}", definition)
        site.shell("hake", f"totemctl service add vm1 --unit {UNIT}")
        yield site


@pytest.fixture
def site(hypervisors):
    yield hypervisors
    hypervisors.judge()


def move(site, target, *, is_live):
    """Move the guest with a command on its host, require that it goes on counting, and return the output."""
    source, boot = site.counts_on(*others(target))
    listed_at = site.shared.stat().st_mtime_ns
    output = site.shell(source, f"totemctl service move vm1 {target}")
    print(output)
    assert site.counts_on(target) == (target, boot), site.last_log(target)
    had_state_file = site.shared.stat().st_mtime_ns != listed_at
    assert had_state_file != is_live
    assert ("moved live" in output) == is_live
    return output


def received_bytes(host, interface):
    return int(host.path(f"/sys/class/net/{interface}/statistics/rx_bytes").read_text())


@contextmanager
def tapped(site, host, capture):
    """Capture the frames of a host's first interface."""
    command = ["nsenter", f"--target={host.pid}", "--net", sys.executable, "-m", wire.__name__]
    command += ["tap", str(capture), "600"]
    output = capture.with_suffix(".output")
    with closing(Process(Machine(), command, output, {"PYTHONPATH": str(ROOT / "tests/lab")})):
        site.wait("the capture begins", lambda: "ready" in output.read_text())
        yield
        site.wait("the capture catches up", lambda: wire.queued_bytes(host.pid) == 0)


def ring_events(site):
    """Return each node's ring, and the changes and losses of quorum that the history has."""
    events = site.nodes[0].json("history", "--kind", "membership,quorum_lost")["events"]
    return [host.view() for host in site.nodes], events


def test_a_move_over_a_slow_link_is_encrypted_and_does_not_disturb_the_ring(site, tmp_path):
    source, _ = site.counts_on(*NAMES)
    target = site.node(others(source)[0])
    site.monitor(source, f'pmemsave {MARKER_ADDRESS} {len(MARKER)} "/srv/guests/memory"')
    assert (site.shared / "memory").read_bytes() == MARKER
    # With Debian's congestion control, and buffers for fast networks, an unrestrained stream fills the queue.
    for host in site.nodes:
        host.must("ip", "route", "change", NETWORK.format("0/24"), "dev", "eth0", "congctl", "cubic")
        host.must("sysctl", *(f"net.ipv4.tcp_{buffer}=4096 131072 {64 << 20}" for buffer in ("wmem", "rmem")))

    before = ring_events(site)
    with slow_port(site, target, SLOW_LINK), tapped(site, target, tmp_path / "capture"):
        move(site, target.name, is_live=True)
    assert ring_events(site) == before

    captured = (tmp_path / "capture").read_bytes()
    assert len(captured) > FILLED_BYTES
    assert captured.count(MARKER) == 0


def test_the_stream_takes_the_chosen_network_and_keeps_to_the_chosen_bandwidth(site):
    limit_mbit = 80
    source, _ = site.counts_on(*NAMES)
    target = site.node(others(source)[0])
    choose = (
        f"totemctl service set vm1 --migration-network {SECOND_NETWORK.format(0)} --migration-bandwidth {limit_mbit}"
    )
    clear = "totemctl service set vm1 --clear migration-network --clear migration-bandwidth"
    with closing(Bridge("eth1")) as switch:
        for host in site.nodes:
            switch.attach(host, SECOND_NETWORK.format(host.nodeid))
        with broken(site, source, choose, clear):
            on_ring_before = received_bytes(target, "eth0")
            site.move(target.name, "--live --no-wait")
            site.wait("the copy begins", lambda: received_bytes(target, "eth1") > 1 << 20)
            began = time.monotonic()
            skipped_bytes = received_bytes(target, "eth1")
            site.wait("the memory has arrived", lambda: received_bytes(target, "eth1") > FILLED_BYTES)
            rate_mbit = (received_bytes(target, "eth1") - skipped_bytes) * 8 / 1e6 / (time.monotonic() - began)
            site.counts_on(target.name)
    print(f"{rate_mbit:.1f} Mbit/s")
    assert limit_mbit / 2 < rate_mbit < limit_mbit * 1.1
    assert received_bytes(target, "eth0") - on_ring_before < FILLED_BYTES / 20


def reboot_into(site, name, build):
    """Replace a node's totemd."""
    host = site.node(name)
    prepare = host.image.prepare + INSTALL_UNITS
    # The previous release refuses the replica of a cluster whose version has risen, and fetches a new one.
    site.shell(name, "systemctl stop totemd-services totemd-files && rm /var/lib/totemd-files/files.sqlite*")
    with faults.stopped(host):
        host.image = replace(host.image, source=build.source, installed=build.installed, prepare=prepare)
    site.wait_for_runner(name)
    site.wait_for_status(f"On {name}: +ready")


def reach_with_this_release(site, name):
    """Use the monitor and the console on a node of another release, as just after an upgrade of its package."""
    shutil.copytree(ROOT / "src", site.node(name).out / "src", dirs_exist_ok=True)
    newer = "PYTHONPATH=/lab/out/src totemctl"
    assert "VM status: running" in site.shell(name, f"{newer} guest monitor vm1 info status")
    assert "count" in site.shell(name, f"sleep 5 | {newer} guest console vm1")


@pytest.mark.timeout(900)
def test_a_guest_moves_live_to_the_previous_release_and_back(site):
    older, _ = site.counts_on(*NAMES)
    newer, third = others(older)
    present = site.node(older).image
    move(site, newer, is_live=True)
    with ExitStack() as stack:
        previous = require_release(stack, PREVIOUS_RELEASE)
        stack.callback(reboot_into, site, older, present)
        reboot_into(site, older, previous)
        assert site.shell(older, "totemctl --version") != site.shell(newer, "totemctl --version")
        move(site, older, is_live=True)
        reach_with_this_release(site, older)
        site.shell(older, "totemctl service restart vm1")
        _, boot = site.counts_on(older)
        reach_with_this_release(site, older)
        move(site, third, is_live=True)
    move(site, older, is_live=True)
    assert site.counts_on(older) == (older, boot)


def test_a_guest_moves_live_to_the_qemu_of_debian_13_and_on_but_not_back(site):
    source, boot = site.counts_on(*NAMES)
    if not re.search(r"\b7\.2\.\d", site.monitor(source, "info version")):
        pytest.skip("needs Debian 12's QEMU as the source")
    for target in others(source):
        site.shell(target, f"cd {site.node(target).provide('qemu-trixie')}\n{INSTALL_TRIXIE}")
        move(site, target, is_live=True)
        assert re.search(r"\b10\.0\.\d", site.monitor(target, "info version"))
    assert re.search("cannot move .*QEMU 7.2 is older", site.move(source))
    assert site.counts_on(target) == (target, boot)
