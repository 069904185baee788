"""A guest moves as it runs: with a pending edit, another CD, and an alias that a newer QEMU reads differently."""

import re
from contextlib import ExitStack

import pytest
from test_guest_links_and_versions import INSTALL_TRIXIE, move, reboot_into
from test_virtual_machines import DEFINITION, MONITOR, UNIT, WRAPPER, Hypervisors, broken

from totemd_lab import guest
from totemd_lab.booted import NAMES, others
from totemd_lab.released import PREVIOUS_RELEASE
from totemd_lab.requirements import require_release

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

UNFENCED = f"unfenced:{UNIT}"
TEXT = f"""\
StateDirectory=/srv/guests
qemu-system-x86_64 -machine q35 -cpu max -accel tcg {guest.memory_option(64)} -nodefaults -display none {MONITOR}
  -drive file=/srv/guests/vm1.raw,format=raw,if=virtio -cdrom /srv/guests/one.iso -usb
  -chardev file,id=console,path=/srv/guests/vm1.log,append=on -serial chardev:console
"""


@pytest.fixture(scope="module")
def hypervisors(tmp_path_factory):
    with ExitStack() as stack:
        site = Hypervisors(stack, tmp_path_factory.mktemp("shared"))
        (site.shared / "one.iso").write_bytes(bytes(1 << 16))
        (site.shared / "two.iso").write_bytes(bytes(1 << 17))
        for host in site.nodes:
            host.install("qemu")
        site.shell("hake", f"totemctl files mkdir -p /guests && cat >{DEFINITION}", TEXT)
        site.shell("hake", f"totemctl service add vm1 --unit {UNIT}")
        yield site


@pytest.fixture
def site(hypervisors):
    yield hypervisors
    hypervisors.judge()


def boot(site):
    site.shell("hake", f"cat >{DEFINITION} && totemctl service restart vm1", TEXT)
    return site.counts_on(*NAMES)


def conditions(site):
    return {one["id"]: one for node in site.service()["nodes"] for one in node["conditions"]}


def upgrade_qemu(site, name):
    site.shell(name, f"cd {site.node(name).provide('qemu-trixie')}\n{INSTALL_TRIXIE}")


def test_edits_and_another_cd_move_live_and_a_hot_plug_is_announced(site):
    node, number = boot(site)
    assert "(secret)" in site.shell(node, "totemctl files ls -l /guests | grep vm1.running")
    site.shell(node, f"echo '-m 9999G' >>{DEFINITION}")
    site.wait("the edit is pending", lambda: "pending-edit" in conditions(site))
    assert not conditions(site)["pending-edit"]["is_warning"]
    assert re.search("Pending: .*totemctl service restart vm1", site.shell(node, "totemctl service status vm1"))
    site.monitor(node, "change ide2-cd0 /srv/guests/two.iso raw")
    for edit in ("true", f"echo '-memry 1G' >>{DEFINITION}", f"rm {DEFINITION}"):
        site.shell(node, edit)
        node = others(node)[0]
        assert "moves live" in site.move(node, "--dry-run")
        move(site, node, is_live=True)
    site.shell(node, f"totemctl node drain {node} --save && totemctl node undrain {node}")
    node, same = site.counts_on(*others(node))
    assert same == number
    assert "two.iso" in site.monitor(node, "info block")

    site.shell(node, f"cat >{DEFINITION}", f"{TEXT} -name changed")
    site.wait("only the edit is left", lambda: set(conditions(site)) == {UNFENCED, "pending-edit"}, 60)
    site.monitor(node, "device_add usb-tablet")
    site.wait("the hot-plug is announced", lambda: "not-live:vm1" in conditions(site))
    assert "boot it cold" in site.shell(node, "! totemctl health")
    assert "its devices have changed" in site.move(options="--dry-run")
    site.shell(node, "totemctl service restart vm1")
    node, _ = site.counts_on(*NAMES)
    assert "changed" in site.monitor(node, "info name")
    site.wait("the edit has gone too", lambda: set(conditions(site)) == {UNFENCED})


def test_a_firewall_boots_a_guest_without_a_state_directory_only_on_request(site):
    site.shell("hake", f"cat >{DEFINITION} && totemctl service restart vm1", TEXT.partition("\n")[2])
    node, number = site.counts_on(*NAMES)
    target = others(node)[0]
    table = "table inet own { chain input { type filter hook input priority 0; tcp dport 5460-5467 drop; }; }"
    with broken(site, target, f"nft '{table}'", "nft delete table inet own"):
        assert "moves live" in site.move(target, "--dry-run")
        assert re.search("firewall; it would boot cold.*--save", site.move(target))
        assert site.counts_on(node) == (node, number)
        assert f"is running on {target}" in site.move(target, "--save")
    assert site.counts_on(target) == (target, number + 1)
    site.shell("hake", f"totemctl service set vm1 --allow {target}")
    site.wait("the lack of a target is announced", lambda: "not-live:vm1" in conditions(site), 60)
    assert "no other node can receive it" in site.shell(target, "! totemctl health")
    site.shell("hake", f"totemctl service set vm1 --allow {','.join(NAMES)}")
    site.wait("the warning has ended", lambda: "not-live:vm1" not in conditions(site), 60)


def test_a_guest_of_the_previous_release_survives_the_upgrade_of_totemd_and_qemu(site):
    first, _ = site.counts_on(*NAMES)
    if not re.search(r"\b7\.2\.\d", site.monitor(first, "info version")):
        pytest.skip("needs Debian 12's QEMU as the source")
    older, same_qemu = others(first)
    present = site.node(older).image
    with ExitStack() as stack:
        stack.callback(reboot_into, site, older, present)
        reboot_into(site, older, require_release(stack, PREVIOUS_RELEASE))
        boot(site)
        move(site, older, is_live=True)
        boot(site)
        move(site, same_qemu, is_live=True)
        site.monitor(same_qemu, "eject -f ide2-cd0")
        move(site, older, is_live=True)

        for method in ("--live", "--save"):
            site.shell(first, f"rm -rf {WRAPPER} /opt/trixie")
            site.shell("hake", "totemctl service stop vm1 && totemctl service start vm1")
            site.move(older)
            site.shell("hake", "totemctl service restart vm1 && totemctl files rm /guests/vm1.running")
            _, number = site.counts_on(older)
            upgrade_qemu(site, first)
            assert f"is running on {first}" in site.move(first, method), site.last_log(first)
            assert site.counts_on(first) == (first, number)
            assert re.search(r"\b10\.0\.\d", site.monitor(first, "info version"))
        upgrade_qemu(site, same_qemu)
        move(site, same_qemu, is_live=True)
        assert "pc-q35-7.2" in site.monitor(same_qemu, "qom-get /machine type")
        for name in (first, same_qemu):
            site.shell(name, f"rm {WRAPPER}")
        boot(site)
