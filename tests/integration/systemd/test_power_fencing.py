"""The section "Power fencing" of docs/storage.md, on two booted hosts with a witness and a shared disk.

ling is fenced with Debian's fence_ipmilan, through a simulated board on hake's loopback, and hake by two outlets.
"""

import json
import time
from contextlib import ExitStack, closing

import pytest

from totemd_lab.booted import NAMES, ROOT, BootedCluster
from totemd_lab.booted.outlet import Outlet, install_agent
from totemd_lab.booted.shared_disk import mount_unit
from totemd_lab.console import steps

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

SECRET = "correct-horse"
BOARD = {
    "lan.conf": f"""\
name "board"
set_working_mc 0x20
startlan 1
  addr 198.51.100.2 623
  priv_limit admin
  allowed_auths_admin md5
  guid a123456789abcdefa123456789abcdef
endlan
chassis_control "sh /etc/board/chassis"
user 2 true "fencer" "{SECRET}" admin 10 md5
""",
    "commands": "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n",
    "chassis": """\
case $* in
"get power") echo "power:$(grep -c on /lab/out/power)" ;;
"set power 0") printf off >/lab/out/power ;;
esac
""",
}
UNITS = {
    "srv.mount": mount_unit("/srv"),
    "board.service": "[Service]\nExecStartPre=ip address replace 198.51.100.2/32 dev lo\n"
    "ExecStart=ipmi_sim -n -p -c /etc/board/lan.conf -f /etc/board/commands -s /tmp\n",
}
ADD = "totemctl service add data --unit srv.mount --prefer ling --grace 3 --stop-timeout 2 --stop-limit 5"


def status(host):
    return json.loads(host.run("totemctl", "service", "status", "--json")[1])["services"][0]


def health(host):
    return " ".join(host.run("totemctl", "health")[1].split())


def wait_for_takeover(cluster, old, new):
    cluster.wait(f"{new.name} has the disk", new.attachment.mounted, 60)
    assert (old.running(), old.attachment.mounted()) == (False, False)
    cluster.wait("the service runs", lambda: status(new)["state"] == "running")
    history = new.must("totemctl", "history")
    assert f"{old.name} is off" in history or f"node {old.nodeid} is off" in history


def set_up(cluster):
    install, *recipe = steps(ROOT / "docs/storage.md", "Power fencing")
    assert install.command.endswith("fence-agents ipmitool")
    cluster.type(recipe)
    (warning,) = (line for line in cluster.shell("hake", ADD).splitlines() if "[unfenced:srv.mount]" in line)
    assert "warning: on hake: " in warning
    assert "give each node a fence device" in warning
    for text, words in (
        ("fence_lab\nstatus_file=/run/missing", "is off while it runs"),
        ("fence_lab\nstatus_fil=x", "did you mean status_file"),
        ("fence_scsi", "cannot switch"),
        ("fence_dummy\nstatus_file=/lab/out/power", "does not switch"),
        ("fence_none", "not installed"),
    ):
        assert words in cluster.shell("ling", "! totemctl fence set hake -", text)
    # hake runs on until the second of its outlets is off.
    cluster.node("ling").write("/etc/first-outlet", "on")
    cluster.node("ling").write("/etc/first.fence", "fence_lab\nstatus_file=/etc/first-outlet")
    cluster.shell("ling", "totemctl fence set hake /etc/first.fence -", "fence_lab\nstatus_file=/lab/out/power")
    hake = cluster.node("hake")
    cluster.wait("the warnings end", lambda: [node["warnings"] for node in status(hake)["nodes"]] == [[], []])
    assert "by powering it off" in cluster.shell("hake", "totemctl service status data")
    assert "protects data" in cluster.shell("hake", "! totemctl fence remove ling")


def test_the_old_owner_is_off_before_the_new_one_mounts():
    with BootedCluster(NAMES, UNITS) as cluster, ExitStack() as stack:
        hake, ling, tope = cluster.nodes
        cluster.add_shared_disk()
        for host, peer in ((hake, ling), (ling, hake)):
            host.install("fencing", upgrade=False)
            install_agent(host)
            stack.enter_context(closing(Outlet(host, peer.out / "power")))
        for name, text in BOARD.items():
            hake.write(f"/etc/board/{name}", text)
        hake.must("systemctl", "start", "board")
        cluster.create_cluster(NAMES[:2], failure_timeout_s=3)
        cluster.add_witness("tope", via="hake")
        cluster.wait_for_witness("hake")
        set_up(cluster)

        # The owner loses its cable while its board is broken.
        hake.must("systemctl", "stop", "board")
        cluster.partition([ling])
        cluster.wait("the fencing fails", lambda: "fencing of ling, which fails because" in status(hake)["reason"], 60)
        cluster.wait("health says so", lambda: "fails its test on hake" in health(hake), 60)
        assert ling.running()
        assert not hake.attachment.mounted()
        hake.must("systemctl", "start", "board")
        wait_for_takeover(cluster, ling, hake)
        history = hake.must("totemctl", "history")
        assert "ling was powered off" in status(hake)["reason"]
        assert SECRET not in history + hake.journal() + hake.must("totemctl", "service", "status", "--json")

        stack.enter_context(closing(Outlet(ling, hake.out / "power")))
        ling.start()
        cluster.wait("ling is ready", lambda: not status(hake)["nodes"][1]["problem"])
        cluster.wait("the finding ends", lambda: "fence device" not in health(hake))
        cluster.wait_for_witness("ling")

        # The owner cannot unmount, at first while the witness is down.
        cluster.partition([tope])
        cluster.wait("ling misses the witness", lambda: ling.status()["witness"]["state"] != "ready")
        # The host can neither see nor kill this user of its mount.
        with hake.path("/srv/held").open("w"):
            ling.must("totemctl", "service", "move", "data", "ling", "--no-wait")
            cluster.wait("the fencing is held up", lambda: "would lose quorum" in status(ling)["reason"], 60)
            time.sleep(8)
            assert hake.running()
            cluster.partition()
            cluster.wait("hake is off", lambda: not hake.running())
            assert not ling.attachment.mounted()
        wait_for_takeover(cluster, hake, ling)
        assert "hake was reset or powered off" in status(ling)["reason"]
        assert ling.must("cat", "/etc/first-outlet") == "off"
        assert "no fence device now" in ling.must("totemctl", "fence", "remove", "ling", "--force")
        cluster.wait("the loss of protection shows", lambda: "unfenced:srv.mount" in health(ling))
