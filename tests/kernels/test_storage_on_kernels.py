"""The recipes of docs/storage.md keep every acknowledged write, on two servers with real kernels and a witness.

The tests share one cluster, and all but the last leave it repaired.
"""

import re
import time

import pytest

import drbd_traces
from totemd_lab.booted import NETWORK
from totemd_lab.booted.outlet import INSTALL_AGENT
from totemd_lab.kernels.cluster import DISK_BYTES
from totemd_lab.kernels.node import OWN_DISK, SHARED_DISK
from totemd_lab.kernels.storage import PAGE, PATIENCE_S, MirroredService, Service, Writer, recipe

pytestmark = [pytest.mark.kernels, pytest.mark.root, pytest.mark.systemd, pytest.mark.alone, pytest.mark.timeout(1800)]

TAKEOVER_S = 60
"""Longer than a takeover waits after a failure."""


@pytest.fixture(scope="class")
def data(cluster, request):
    data = MirroredService(cluster, "data")
    cluster.type(recipe("DRBD"), timeout_s=PATIENCE_S)
    data.settle()
    yield data
    # After a failure, the cluster may be unable to stop it.
    if not request.session.testsfailed:
        cluster.shell("hake", "totemctl service remove data")


@pytest.fixture(scope="class")
def files(cluster):
    files = Service(cluster, "files")
    cluster.type(recipe("LVM on a shared disk"), timeout_s=PATIENCE_S)
    files.settle()
    return files


def expect_waiting(data, outdated, current, since):
    """Require that the outdated server is not promoted when a takeover would be due, and says why."""
    data.wait_for_status(outdated, f"only the disk of {current.name} is current")
    time.sleep(max(0, since + TAKEOVER_S - time.monotonic()))
    headline = data.cluster.ask(outdated, "service", "status", "data").partition("\n")[0]
    assert f"only the disk of {current.name} is current" in headline
    assert not data.cluster.timeline.find(outdated.name, "log", r"role\( Secondary -> Primary", since)


def commands_in_prose(after):
    """Return the drbdadm commands in the rest of the manual's paragraph with these words."""
    commands = re.findall("`(drbdadm [^`]*)`", PAGE.read_text().partition(after)[2].partition("\n\n")[0])
    assert commands
    return " && ".join(commands)


class TestDrbd:
    def test_the_replication_link_and_then_the_owner(self, cluster, data):
        owner, standby = data.outdate_standby()
        cluster.power_off(owner)
        with cluster.booting_unseen(owner):
            expect_waiting(data, standby, owner, time.monotonic())
        data.settle()

    def test_the_replication_link_and_then_the_standby(self, cluster, data):
        owner, standby = data.outdate_standby()
        began = time.monotonic()
        cluster.power_off(standby)
        with cluster.booting_unseen(standby):
            cluster.wait_logged(owner, f"formed: members {owner.nodeid};", began)
            data.wait_for_status(owner, "has no connection to its peer")
            data.wait_for_writes(owner)
        data.settle()
        assert not cluster.timeline.find(owner.name, "log", "Stopp.* writer@", began)

    def test_the_witness_is_down_as_the_replication_link_breaks(self, cluster, data):
        cluster.power_off(cluster.witness)
        owner, standby = data.outdate_standby()
        data.wait_for_status(standby, f"only the disk of {owner.name} is current")
        cluster.witness.start()
        cluster.set_replication(up=True)
        data.settle()

    def test_both_lose_power_and_the_outdated_one_returns_first(self, cluster, data):
        owner, standby = data.outdate_standby()
        cluster.power_off(owner)
        cluster.power_off(standby)
        standby.start()
        with cluster.booting_unseen(owner):
            data.wait_for_runner(standby)
            expect_waiting(data, standby, owner, time.monotonic())
        data.settle()

    def test_an_nfs_client_writes_through_a_move_and_the_owners_power_cut(self, cluster, data):
        client = cluster.add_host(4, "pike")
        client.start()
        cluster.type(recipe("An NFS server"), timeout_s=PATIENCE_S)
        remote = Writer(cluster, [client], "nfs", "/srv/data/export/lines")
        (mount,) = re.findall("`(mount -t nfs4 .*?) /mnt`", PAGE.read_text().replace("192.0.2.", NETWORK.format("")))
        cluster.shell("pike", f"mkdir /srv/nfs && {mount} /srv/nfs && systemctl start writer@nfs")
        remote.wait_for_writes()
        first, second = data.roles()

        second.ctl("service", "move", "data", second.name)
        data.wait_for_writes(second)
        data.settle()
        remote.wait_for_writes()
        remote.check(second)

        cluster.power_off(second)
        with cluster.booting_unseen(second):
            data.check(data.wait_for_writes(first))
        remote.wait_for_writes()
        remote.check(first)
        cluster.power_off(client)
        data.settle()

    def test_the_owners_cable(self, cluster, data):
        """One cable carries both networks, so the owner can neither write nor unmount."""
        owner, standby = data.roles()
        began = time.monotonic()
        owner.connect("")
        cluster.set_replication(up=False)
        cluster.wait("the owner is reset", lambda: not owner.running())
        assert not cluster.timeline.find(standby.name, "log", r"role\( Secondary -> Primary", began)
        with cluster.booting_unseen(owner):
            data.check(data.wait_for_writes(standby))
        data.settle()

    def test_the_simulators_model_reproduces_what_the_kernels_did(self, data):
        """The model lacks `drbdadm down`, which a later test needs."""
        assert drbd_traces.check(data.kernel_logs())

    def test_the_owners_disk_fails(self, cluster, data):
        owner, standby = data.roles()
        owner.fail_disk(OWN_DISK)
        data.check(data.wait_for_writes(standby))
        assert owner.running()
        cluster.power_off(owner)
        owner.start()
        data.settle()

    def test_the_owners_disk_fails_just_before_a_resync(self, cluster, data):
        """DRBD then calls the outdated disk UpToDate. A slow handler on the owner prolongs that moment."""
        owner, standby = data.outdate_standby()
        began, file = time.monotonic(), "/etc/drbd.d/r0.res"
        delay = "timeout 90 sh -c 'while grep -q WFBitMapS /proc/drbd; do sleep 0.3; done'"
        owner.must("sed", "-i", f'/handlers/a before-resync-source "{delay}";', file)
        cluster.set_replication(up=True)
        cluster.wait_logged(owner, "before-resync-source", began)
        outdated = standby.disks[OWN_DISK].read_bytes()[: DISK_BYTES - (1 << 20)]
        cluster.shell(owner.name, f"sed -i /before-resync-source/d {file} && sync /etc/drbd.d {file}")
        owner.fail_disk(OWN_DISK)
        cluster.wait_logged(owner, r"-> Failed \) pdsk\( Consistent -> UpToDate", began)
        cluster.wait_logged(owner, r"local-io-error \S+ exit code 0", began)
        assert " ds:Diskless/UpToDate" not in owner.must("cat", "/proc/drbd")
        cluster.power_off(owner)
        with cluster.booting_unseen(owner):
            data.wait_for_status(standby, f"only the disk of {owner.name} is current")
            assert not cluster.timeline.find(standby.name, "log", r"disk\( Outdated -> UpToDate|new current", began)
            assert standby.disks[OWN_DISK].read_bytes().startswith(outdated)
        data.settle()

    def test_the_only_current_disk_is_given_up(self, cluster, data):
        began = time.monotonic()
        owner, standby = data.outdate_standby()
        cluster.power_off(owner)
        (broken,) = cluster.timeline.find("both", "lab", "replication down", began)
        with cluster.booting_unseen(owner):
            cluster.wait_logged(standby, f"formed: members {standby.nodeid};", began)
            data.given_up |= set(data.acknowledged(broken.at))
            preview = standby.ctl("service", "accept-data-loss", "data", check=None)
            assert f"loses all that was written on {owner.name} since" in preview.stdout + preview.stderr
            assert not cluster.timeline.find(standby.name, "log", r"role\( Secondary -> Primary", began)
            standby.ctl("service", "accept-data-loss", "data", "--yes")
            data.check(data.wait_for_writes(standby))
        cluster.wait("DRBD sees a split brain", lambda: cluster.timeline.find("", "log", "Split-Brain", began))
        # DRBD refuses `down` in the moment in which it drops the connection.
        disconnected = re.compile("cs:(StandAlone|WFConnection)")
        cluster.wait("DRBD has disconnected", lambda: disconnected.search(owner.must("cat", "/proc/drbd")))
        cluster.shell(owner.name, commands_in_prose("reports a split brain"))
        data.settle()


def mount_count(node):
    """Read the ext4 superblock in the shared disk's first logical volume."""
    with node.disks[SHARED_DISK].open("rb") as disk:
        disk.seek((1 << 20) + 1024)
        superblock = disk.read(1024)
    assert superblock[0x38:0x3A] == b"\x53\xef"
    return int.from_bytes(superblock[0x34:0x36], "little")


def hang_and_cut_off(files):
    """Leave the owner without quorum, and unable to unmount. Return the roles, and the disk's mount count."""
    owner, standby = files.roles()
    owner.hang_disk(SHARED_DISK)
    owner.connect("")
    return owner, standby, mount_count(owner)


class TestSharedDisk:
    def test_the_watchdog_ends_a_host_with_a_hung_disk_which_activates_nothing_at_boot(self, cluster, files):
        owner, standby, mounts = hang_and_cut_off(files)
        cluster.wait("the owner is reset", lambda: not owner.running())
        assert mount_count(standby) == mounts
        assert cluster.timeline.find(owner.name, "qemu", "WATCHDOG", owner.started_at)

        with cluster.booting_unseen(owner):
            # Before the runner starts, which would deactivate the group.
            cluster.wait_logged(
                owner, "(Finished|Deactivated).*lvm-activate|lvm-activate.*Deactivated", owner.started_at
            )
            assert "dm-" not in owner.must("ls", "/sys/block")
            files.check(files.wait_for_writes(standby))
        assert mount_count(standby) == mounts + 1
        files.settle()

    def test_a_fence_agent_ends_a_host_with_a_hung_disk(self, cluster, files):
        for node in cluster.servers:
            (cluster.shared / node.name).write_text("on")
            cluster.shell(cluster.peer(node).name, INSTALL_AGENT)
            # The agent waits for the lab before it confirms.
            device = "(?s)fence_ipmilan.*EOF", "fence_lab\nstatus_file=/lab/shared/ling\npower_wait=2\nEOF"
            for step in recipe("Power fencing", device, (r"\bling\b", node.name)):
                cluster.shell(cluster.peer(node).name, step.command)
        cluster.shell("hake", "totemctl service set files --watchdog 0")
        files.settle()

        owner, standby, mounts = hang_and_cut_off(files)
        cluster.wait("the agent acts", lambda: (cluster.shared / owner.name).read_text() == "off", PATIENCE_S)
        assert owner.running()
        cluster.power_off(owner)
        assert mount_count(standby) == mounts
        assert (cluster.shared / standby.name).read_text() == "on"

        files.check(files.wait_for_writes(standby))
        assert mount_count(standby) == mounts + 1
