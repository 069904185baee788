"""A guest with the manual's definition, on hosts of which only ling and tope have KVM."""

from contextlib import ExitStack

import pytest
from test_virtual_machines import DEFINITION, UNIT, Hypervisors

from totemd_lab import guest, qemu
from totemd_lab.booted import ROOT

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(600)]


@pytest.fixture
def site(tmp_path):
    if not qemu.has_kvm():
        pytest.skip("no guest runs under KVM on this machine")
    with ExitStack() as stack:
        site = Hypervisors(stack, tmp_path, with_kvm=("ling", "tope"))
        for host in site.nodes:
            host.install("qemu")
            host.write("/etc/qemu/bridge.conf", "allow br0\n")
        text = (ROOT / "examples/qemu/vm1.qemu").read_text().replace("-m 1G", guest.memory_option(32))
        # Every KVM has these features, so that no lack of one keeps the guest off a host.
        text = text.replace("Westmere", "486,-vme")
        site.shell("hake", f"totemctl files mkdir -p /guests && cat >{DEFINITION}", text)
        yield site
        site.judge()


def runs_under_kvm(site, node):
    return "enabled" in site.shell(node, "totemctl guest monitor vm1 info kvm")


def test_a_guest_keeps_its_accelerator_until_it_boots(site):
    site.shell("hake", f"totemctl service add vm1 --unit {UNIT} --allow hake --acknowledge unfenced:{UNIT}")
    site.counts_on("hake")
    site.shell("hake", "totemctl service set vm1 --allow hake,ling,tope")
    for target, method in (("ling", "--live"), ("tope", "--save")):
        assert f"is running on {target}" in site.move(target, method)
        assert site.counts_on(target) == (target, 1)
        assert not runs_under_kvm(site, target)
    site.wait_for_status("restart the guest to use KVM here")

    site.shell("hake", "totemctl service restart vm1")
    assert site.counts_on("tope") == ("tope", 2)
    assert runs_under_kvm(site, "tope")
    for method in ("--live", "--save"):
        assert "runs under KVM, but this node cannot open /dev/kvm" in site.move("hake", method)
    for target, method in (("ling", "--live"), ("tope", "--save")):
        assert f"is running on {target}" in site.move(target, method)
        assert site.counts_on(target) == (target, 2)
        assert runs_under_kvm(site, target)

    # A boot needs no KVM, so the host without it still serves a failover.
    site.shell("hake", "totemctl service set vm1 --allow hake,tope")
    site.power_off(site.node("tope"))
    assert site.counts_on("hake") == ("hake", 3)
