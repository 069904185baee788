"""Data on two servers survives ordinary operation: upkeep, poweroffs, partitions, sick disks and rebuilds.

The tests run in order. They share one cluster and its service `data`, and all but the last leave them repaired.
"""

import json
import re
import time
import uuid
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import pytest

from totemd_lab.kernels.cluster import DISK_BYTES
from totemd_lab.kernels.node import OWN_DISK, REPLICATION, SHARED_DISK, SPARE_DISK
from totemd_lab.kernels.storage import PATIENCE_S, MirroredService, Service, recipe, with_hake_as

pytestmark = [pytest.mark.kernels, pytest.mark.root, pytest.mark.systemd, pytest.mark.alone, pytest.mark.timeout(1800)]

REPAIR_S = 30
"""Longer than a runner waits before it reconnects a resource."""
STALL_TIMEOUT_S = 25
PARTITIONS = 2
FENCING_S = 50
"""Longer than a host without quorum has to stop its services, before its watchdog resets it."""
WRITING_CHECK = "dd if=/dev/zero of=/srv/{}/probe count=1 conv=fsync"
PROMOTION = r"drbd0: role\( Secondary -> Primary"


@pytest.fixture(scope="module")
def data(cluster):
    data = MirroredService(cluster, "data")
    cluster.type(recipe("DRBD"), timeout_s=PATIENCE_S)
    data.settle()
    return data


@contextmanager
def never_logged(cluster, pattern, host=""):
    began = time.monotonic()
    yield
    lines = cluster.timeline.find(host, "log", pattern, began)
    assert not lines, lines


@contextmanager
def undisturbed(service):
    """Yield the owner and the standby, and require that the same process still writes afterwards."""
    owner, standby = service.roles()
    with never_logged(service.cluster, f"Started writer@{service.name}"):
        yield owner, standby
        service.wait_for_writes(owner)


def wait_for_ring(cluster, members, since):
    nodeids = ", ".join(str(node.nodeid) for node in members)
    for node in members:
        cluster.wait_logged(node, f"formed: members {nodeids};", since)


@contextmanager
def ring_broken(cluster):
    began = time.monotonic()
    cluster.set_ring(up=False)
    for node in cluster.servers:
        wait_for_ring(cluster, [node], began)
    yield
    began = time.monotonic()
    cluster.set_ring(up=True)
    wait_for_ring(cluster, cluster.servers, began)


def wait_for_no_finding(service, node):
    def have_passed():
        time.sleep(2)
        checks = json.loads(service.cluster.ask(node, "health", "--json"))["checks"]
        return {check["result"] for check in checks if check["id"] in ("services", "service_failover")} == {"passed"}

    service.cluster.wait("health finds nothing wrong with the services", have_passed)


# Verifying and growing


class Sample:
    """A file of the service, which one of the disks can damage behind DRBD's back."""

    def __init__(self, cluster, owner):
        self._servers = cluster.servers
        self._content = uuid.uuid4().hex
        self._path = f"/srv/data/sample-{time.monotonic_ns()}"
        cluster.shell(owner.name, f"printf {self._content} >{self._path} && sync {self._path}")

    def rot(self, node):
        with node.disks[OWN_DISK].open("r+b") as disk:
            disk.seek(disk.read().index(self._content.encode()))
            disk.write(b"rotten")

    def intact_on(self):
        return {node for node in self._servers if self._content.encode() in node.disks[OWN_DISK].read_bytes()}

    def check(self, owner):
        assert self.intact_on() == set(self._servers)
        assert owner.must("dd", f"if={self._path}", "iflag=direct", "bs=4096", "status=none") == self._content


def verify(cluster, owner):
    cluster.type(with_hake_as(owner, recipe("Verify the disks")))


def advised(service, node, beginning):
    """Return the command that health prints."""
    pattern = f"`({beginning}[^`]*)`"
    service.wait_for_health(node, pattern)
    return re.search(pattern, service.cluster.ask(node, "health"))[1]


def test_the_owners_block_rots_and_the_standbys_copy_outlasts_a_move(cluster, data):
    owner, standby = data.roles()
    sample = Sample(cluster, owner)
    sample.rot(owner)
    with never_logged(cluster, "Began resync"):
        verify(cluster, owner)
        data.wait_for_health(owner, "(?s)CRITICAL.*r0 has blocks that differ")
        time.sleep(REPAIR_S)
        assert "r0 has blocks that differ" in cluster.ask(owner, "history")
        cluster.shell(owner.name, advised(data, owner, "totemctl service move"))
        data.wait_for_writes(standby)
        time.sleep(REPAIR_S)
    assert sample.intact_on() == {standby}
    cluster.shell(standby.name, advised(data, standby, "totemd-services drbd keep"))
    wait_for_no_finding(data, standby)
    data.settle()
    sample.check(standby)


def test_the_standbys_block_rots_and_the_owners_copy_is_kept(cluster, data):
    with undisturbed(data) as (owner, standby):
        sample = Sample(cluster, owner)
        sample.rot(standby)
        verify(cluster, owner)
        keep = advised(data, owner, "totemd-services drbd keep")
        assert "cannot keep this disk" in cluster.shell(standby.name, keep, check=False)
        assert sample.intact_on() == {owner}
        cluster.shell(owner.name, keep)
        wait_for_no_finding(data, owner)
        data.settle()
        sample.check(owner)
        with never_logged(cluster, "Out of sync"):
            verify(cluster, owner)
        wait_for_no_finding(data, owner)


def test_health_says_that_drbd_has_overwritten_a_difference_after_a_broken_link(cluster, data):
    with undisturbed(data) as (owner, standby):
        sample = Sample(cluster, owner)
        sample.rot(standby)
        verify(cluster, owner)
        data.wait_for_health(owner, "r0 has blocks that differ")
        data.outdate_standby()
        cluster.set_replication(up=True)
        data.wait_for_health(owner, "a resync has overwritten")
        data.settle()
        sample.check(owner)
        cluster.shell(owner.name, advised(data, owner, "totemd-services drbd keep"))
        wait_for_no_finding(data, owner)


def test_a_volume_grows_while_the_service_runs(cluster, data):
    with undisturbed(data) as (owner, _):
        size = owner.disks[OWN_DISK].stat().st_size
        began = time.monotonic()
        for node in cluster.servers:
            node.resize_disk(OWN_DISK, size + DISK_BYTES // 2)
            cluster.wait_logged(node, "vdb: detected capacity change", began)
        cluster.type(with_hake_as(owner, recipe("Grow the volume")))
        assert int(owner.must("df", "-B1", "--output=size", "/srv/data").split()[1]) > size
        wait_for_no_finding(data, owner)
        data.settle()


def test_a_typo_in_another_resources_file_is_reported_before_a_handler_needs_it(cluster, data):
    with undisturbed(data) as (owner, _):
        for node in cluster.servers:
            cluster.shell(node.name, f"echo 'resource x {{ protocoll C; }}' >/etc/drbd.d/{node.name}.res")
        for node in cluster.servers:
            data.wait_for_health(owner, rf"{node.name}\.res:1: Parse error")
            node.must("rm", f"/etc/drbd.d/{node.name}.res")
        wait_for_no_finding(data, owner)
        data.settle()


# Networks


@contextmanager
def networkd(cluster, node):
    """Let systemd-networkd manage the replication port."""
    network = f"[Match]\nName=eth1\n[Network]\nAddress={REPLICATION.format(node.nodeid)}/24\nLinkLocalAddressing=no\n"
    cluster.shell(node.name, "cat >/etc/systemd/network/replication.network", network)
    node.must("udevadm", "trigger", "--action=add", "--subsystem-match=net")
    node.must("systemctl", "start", "systemd-networkd")
    node.must("/lib/systemd/systemd-networkd-wait-online", "--interface=eth1")
    yield
    node.must("systemctl", "stop", "systemd-networkd.socket", "systemd-networkd")


def test_mirroring_resumes_after_networkd_has_removed_the_address_of_a_port_without_carrier(cluster, data):
    with undisturbed(data) as (owner, _), networkd(cluster, owner):
        began = time.monotonic()
        owner.set_replication_carrier(up=False)
        cluster.wait_logged(owner, "bind before .* failed", began)
        data.wait_for_writes(owner)
        # The first attempt to reconnect fails too.
        time.sleep(REPAIR_S)
        owner.set_replication_carrier(up=True)
        data.settle()


def expect_the_owner_to_win(cluster, data):
    with undisturbed(data) as (owner, standby):
        for node in cluster.servers:
            data.wait_for_witness(node, "ready")
        with ring_broken(cluster):
            data.wait_for_witness(owner, "holding")
            data.wait_for_witness(standby, "stale")
            for command in ("service status data", "health"):
                assert not re.search("accept-data-loss|cluster recover", cluster.ask(standby, *command.split()))
            data.wait_for_writes(owner)


@pytest.mark.parametrize("name", ["hake", "ling"])
def test_the_witness_votes_for_the_server_with_the_only_current_disk(cluster, data, name):
    cluster.node(name).ctl("service", "move", "data", name)
    data.settle()
    data.outdate_standby()
    for _ in range(PARTITIONS):
        expect_the_owner_to_win(cluster, data)
    cluster.set_replication(up=True)
    data.settle()


def test_the_witness_votes_for_the_only_allowed_server(cluster, data):
    owner, _ = data.roles()
    owner.ctl("service", "set", "data", "--allow", owner.name)
    for _ in range(PARTITIONS):
        expect_the_owner_to_win(cluster, data)
    data.wait_for_witness(owner, "ready")
    owner.ctl("service", "set", "data", "--clear", "allow")
    data.settle()


def test_the_store_restarts_while_the_handler_runs(cluster, data):
    with undisturbed(data) as (owner, standby):
        store = owner.property("totemd-files", "MainPID")
        began = time.monotonic()
        with never_logged(cluster, r"fence-peer \S+ exit code"):
            cluster.set_replication(up=False)
            cluster.wait_logged(owner, "helper command: .* fence-peer", began)
            owner.must("kill", "-STOP", store)
            frozen_at = time.monotonic()
            cluster.wait_logged(owner, "ha-drbd.*waiting, because", began)
            owner.must("kill", "-KILL", store)
        assert not data.acknowledged(frozen_at)
        cluster.wait_logged(owner, r"fence-peer \S+ exit code 4", began)
        data.wait_for_status(standby, f"only the disk of {owner.name} is current")
    cluster.set_replication(up=True)
    data.settle()


def add_lvm_on_a_second_resource(cluster):
    edits = (
        (r"\br0\b", "r1"),
        ("drbd0", "drbd1"),
        (":7788", ":7789"),
        (OWN_DISK, SPARE_DISK),
        (r"\bdata\b(?!-)", "logs"),
    )
    logs = Service(cluster, "logs")
    cluster.type(recipe("DRBD", *edits)[:-4] + recipe("LVM on DRBD", *edits), timeout_s=PATIENCE_S)
    logs.settle()
    return logs


def remove_logs(cluster, standby):
    standby.ctl("service", "remove", "logs")
    for node in cluster.servers:
        node.must("sed", "-i", r"\|/srv/logs|d", "/etc/fstab")


def partition_owners(cluster, owned):
    """Each server is the only one that can run its service, and only one gets the witness's vote."""
    began = time.monotonic()
    with never_logged(cluster, r"role\( Secondary -> Primary"):
        cluster.set_ring(up=False)
        votes = partial(cluster.timeline.find, "", "log", "continuing with the witness's vote", began)
        cluster.wait("a server continues", votes)
        winner = cluster.node(votes()[0].host)
        loser = cluster.peer(winner)
        time.sleep(FENCING_S)
        # An emulated CPU needs about the whole stop timeout for each unit's stop command.
        if loser.running():
            assert "ro:Primary" not in loser.must("cat", "/proc/drbd")
            assert "accept-data-loss" not in cluster.ask(winner, "service", "status")
        else:
            assert cluster.timeline.find(loser.name, "qemu", "WATCHDOG", began)
            loser.start()
        owned[loser].wait_for_status(winner, rf"\A.*only the disk of {loser.name} is current")
        owned[winner].wait_for_writes(winner)
    cluster.set_ring(up=True)
    owned[loser].wait_for_runner(loser)


def test_two_resources_with_different_owners_one_of_them_below_lvm(cluster, data):
    logs = add_lvm_on_a_second_resource(cluster)
    first, second = data.roles()
    # A new service goes to the node with the fewest, unless that is not ready yet.
    if logs.wait_for_writes() is first:
        cluster.ask(second, "service", "move", "logs", second.name, "--no-wait")
        logs.wait_for_writes(second)
    owned = {first: data, second: logs}

    with undisturbed(data), undisturbed(logs):
        cluster.set_replication(up=False)
        for node, service in owned.items():
            service.wait_for_status(cluster.peer(node), f"only the disk of {node.name} is current")

    partition_owners(cluster, owned)
    for node, service in owned.items():
        service.check(service.wait_for_writes(node))
    cluster.set_replication(up=True)
    logs.settle()
    data.settle()
    cluster.ask(first, "service", "move", "logs", first.name, "--no-wait")
    logs.check(logs.wait_for_writes(first))
    remove_logs(cluster, second)
    for node in cluster.servers:
        node.must("systemctl", "disable", "--no-reload", "drbd@r1.target")
        node.must("systemctl", "stop", "drbd@r1.target", "drbd@r1.service")
        node.must("rm", "/etc/drbd.d/r1.res")
    data.settle()


# Sick disks


def hang(service, owner, device):
    """Hang a disk of the owner, and require that health is CRITICAL within 30 s of the last write."""
    owner.hang_disk(device)
    service.wait_for_health(owner, f"(?s)CRITICAL.*the disk {device.removeprefix('/dev/')} [^\n]*has stalled")
    assert service.acknowledged(time.monotonic() - 30)


def test_a_busy_disk_causes_nothing(cluster, data):
    with undisturbed(data) as (owner, _), never_logged(cluster, r"stalled|conn\( Connected"):
        owner.ctl("service", "set", "data", "--stall-timeout", str(STALL_TIMEOUT_S))
        for node in cluster.servers:
            node.limit_disk(OWN_DISK, 256 << 10)
        # One flush of this takes 48 s.
        load = "dd if=/dev/zero of=/srv/data/load bs=1M count=12 conv=fsync && rm /srv/data/load"
        cluster.shell(owner.name, f"({load} && echo load ended) >/dev/kmsg 2>&1 &")
        began = time.monotonic()

        def has_ended():
            assert not re.search("stalled|waits for its peer", cluster.ask(owner, "service", "status", "data"))
            time.sleep(2)
            return cluster.timeline.find(owner.name, "log", "load ended", began)

        cluster.wait("the load has ended", has_ended, PATIENCE_S)
        assert time.monotonic() - began > STALL_TIMEOUT_S + 15
        for node in cluster.servers:
            node.limit_disk(OWN_DISK, 0)
    data.settle()


def test_a_standby_with_a_hung_disk_is_dropped_without_a_restart(cluster, data):
    with undisturbed(data) as (owner, standby):
        owner.ctl("service", "set", "data", "--check-command", WRITING_CHECK.format("data"))
        cluster.wait("the check runs", lambda: "probe" in owner.must("ls", "/srv/data"))
        began = time.monotonic()
        standby.hang_disk(OWN_DISK)
        cluster.wait_logged(owner, "whose peer's disk has stalled", began)
        data.wait_for_writes(owner)
        data.wait_for_health(owner, f"{standby.name}.*the disk vdb .*has stalled")
        time.sleep(REPAIR_S)
        data.wait_for_writes(owner)
        standby.limit_disk(OWN_DISK, 0)
        data.settle()
        owner.ctl("service", "set", "data", "--clear", "check-command")


def test_a_hung_shared_disk_is_only_reported(cluster, data):
    files = Service(cluster, "logs")
    options = f"--stall-timeout {STALL_TIMEOUT_S} --check-interval 3 --check-command '{WRITING_CHECK.format('logs')}'"
    edits = (r"\bfiles\b", "logs"), ("--watchdog", f"{options} --watchdog")
    cluster.type(recipe("LVM on a shared disk", *edits), timeout_s=PATIENCE_S)
    files.settle()
    with undisturbed(data), undisturbed(files) as (owner, standby):
        hang(files, owner, SHARED_DISK)
        time.sleep(STALL_TIMEOUT_S)
        owner.limit_disk(SHARED_DISK, 0)
        wait_for_no_finding(files, owner)
    files.settle()
    remove_logs(cluster, standby)


# Clean poweroffs


@pytest.mark.parametrize("first", ["standby", "owner"])
def test_both_disks_have_all_writes_after_both_servers_power_off(cluster, data, first):
    owner, standby = data.roles()
    began = time.monotonic()
    with never_logged(cluster, "-> Outdated|Began resync"):
        for node in (owner, standby) if first == "owner" else (standby, owner):
            node.begin_poweroff()
            time.sleep(10)
        cluster.wait("both are off", lambda: not owner.running() and not standby.running(), PATIENCE_S)
        for node in cluster.servers:
            data.check_disk(node)
            stops = cluster.timeline.find(
                node.name, "log", r"Stopped totemd-services\.s|Stopping (totemd-files\.s|drbd@)", began
            )
            assert "totemd-services" in stops[0].text
        cluster.cold_start()
        data.settle()


def test_health_names_the_disk_of_a_server_that_powered_off_long_before_the_other(cluster, data):
    """The other then boots without its replication address, as it would with a direct cable."""
    with undisturbed(data) as (owner, standby):
        standby.stop()
        data.wait_for_health(owner, f"the disk of {standby.name} may lack writes")
    owner.stop()
    data.check_disk(owner)
    standby.start()
    owner.connect("")
    owner.start(with_replication_address=False)
    with never_logged(cluster, PROMOTION):
        data.wait_for_runner(standby)
        assert f"on {standby.name} may lack writes" in standby.ctl("health", check=None).stdout
    owner.connect("br0")
    data.check(data.wait_for_writes(owner))
    owner.must("ip", "address", "add", f"{REPLICATION.format(owner.nodeid)}/24", "dev", "eth1")
    data.settle()


# Starting over


def test_a_service_that_is_removed_and_added_on_the_outdated_side(cluster, data):
    owner, standby = data.outdate_standby()
    add = f"{recipe('DRBD')[-1].command} --allow {standby.name} --no-wait"
    with never_logged(cluster, PROMOTION):
        standby.ctl("service", "remove", "data")
        cluster.shell(standby.name, add)
        data.wait_for_status(standby, rf"\A.*only the disk of {owner.name} is current")
    with never_logged(cluster, PROMOTION, standby.name):
        standby.ctl("service", "set", "data", "--clear", "allow")
        data.check(data.wait_for_writes(owner))
    cluster.set_replication(up=True)
    data.settle()


def test_an_owner_with_a_hung_disk_is_fenced_and_then_rebuilt(cluster, data):
    """A direct cable joins the servers, so the survivor loses its carrier and its address too."""
    lost, survivor = data.roles()
    with networkd(cluster, survivor):
        with never_logged(cluster, PROMOTION):
            hang(data, lost, OWN_DISK)
            cluster.wait("the owner is reset", lambda: not lost.running(), PATIENCE_S)
        survivor.set_replication_carrier(up=False)
        lost.replace_hardware()
        lost.start()
        data.check(data.wait_for_writes(survivor))
        survivor.ctl("cluster", "backup", "/root/sea.backup")
        survivor.set_replication_carrier(up=True)
        survivor.must("/lib/systemd/systemd-networkd-wait-online", "--interface=eth1")
    with undisturbed(data):
        cluster.type(replace(step, host=lost.name) for step in recipe("DRBD") if step.host == "both")
        cluster.type(with_hake_as(survivor, recipe("Rebuild a server")), timeout_s=PATIENCE_S)
        data.settle()
    cluster.ask(survivor, "service", "start", "data")
    survivor.ctl("service", "move", "data", lost.name)
    data.wait_for_writes(lost)
    data.settle()


def restore(data, outdated):
    """Dissolve the cluster, and restore the outdated server's backup."""
    for node in (outdated, data.cluster.peer(outdated)):
        node.must("systemctl", "stop", "totemd-services.path", "totemd-services", "totemd", "totemd-files")
        node.ctl("cluster", "separate", "--yes")
    restored = outdated.ctl("cluster", "restore", "/root/sea.backup", check=3, timeout_s=PATIENCE_S)
    assert "Restored it as a new cluster" in restored.stdout
    assert "let DRBD connect to the other server's disk" in restored.stdout
    data.wait_for_status(outdated, r"\A.*waits to be compared with its peer")


def test_a_backup_from_when_the_outdated_disk_was_the_only_current_one(cluster, data):
    """The previous test has taken that backup."""
    current, outdated = data.outdate_standby()
    with undisturbed(data):
        outdated.ctl("files", "import", "--replace", "/root/sea.backup")
        data.wait_for_status(outdated, f"only the disk of {current.name} is current")

    with never_logged(cluster, PROMOTION, outdated.name):
        restore(data, outdated)
        cluster.shell(current.name, "totemctl cluster join", outdated.ctl("cluster", "invite").stdout)
        current.ctl("files", "wait", "--no-mount")
        cluster.add_witness("tope", outdated.name)
        began = time.monotonic()
        cluster.set_replication(up=True)
        cluster.wait_logged(current, "Resync done", began)
        data.wait_for_status(outdated, "no record says that this disk is current")
    current.ctl("service", "accept-data-loss", "data", "--yes")
    data.settle()


def test_after_a_restore_an_outdated_disk_beside_a_blank_one_waits_for_the_administrator(cluster, data):
    _, outdated = data.roles()
    outdated.must("rm", "-f", "/root/sea.backup")
    outdated.ctl("cluster", "backup", "/root/sea.backup")
    began = time.monotonic()
    lost, _ = data.outdate_standby()
    with never_logged(cluster, PROMOTION):
        restore(data, outdated)
        cluster.shell(lost.name, "drbdadm down r0 && drbdadm create-md --force r0 && drbdadm up r0")
        cluster.set_replication(up=True)
        cluster.wait_logged(outdated, "Resync done", began)
        time.sleep(REPAIR_S)
        data.wait_for_status(outdated, r"\A.*no record says that this disk is current")
    data.given_up |= set(data.acknowledged(began))
    outdated.ctl("service", "accept-data-loss", "data", "--yes")
    data.check(data.wait_for_writes(outdated))
