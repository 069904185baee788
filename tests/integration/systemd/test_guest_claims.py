"""A copied definition on booted hosts that have a block device in common, where QEMU's locks do not help."""

import json
from contextlib import ExitStack

import pytest
from test_virtual_machines import Hypervisors

from totemd_lab.booted.shared_disk import DEVICE

pytestmark = [pytest.mark.root, pytest.mark.systemd]

DEFINITION = """\
StateDirectory=/srv/guests ShutdownTimeout=1
qemu-system-x86_64 -machine pc-q35-7.2 -accel tcg -m 32776K -nodefaults -display none
  -drive file={disk},format=raw,if=virtio,cache=none
  -nic bridge,br=br0,model=virtio-net-pci
"""


def test_a_copy_starts_on_no_node_until_the_risk_is_accepted(tmp_path):
    with ExitStack() as stack:
        site = Hypervisors(stack, tmp_path)
        site.add_shared_disk()
        for host in site.nodes:
            host.install("qemu")
            site.shell(host.name, f"ln -s {DEVICE} /dev/lun; mkdir -p /etc/qemu; echo allow br0 >/etc/qemu/bridge.conf")

        def control(words, text="", check=True):
            return site.shell("hake", f"totemctl {words} 2>&1", text, check=check)

        def open_warnings(name):
            warnings = (one for node in site.service(name)["nodes"] for one in node["warnings"])
            return {one["id"] for one in warnings if not (one["acknowledged"] or one["id"].startswith("unfenced:"))}

        control("files mkdir -p /guests")
        control("files put /guests/one.qemu", DEFINITION.format(disk=DEVICE))
        control("files put /guests/copy.qemu", DEFINITION.format(disk="/dev/lun"))
        control("service add one --unit ha-qemu@one.service --prefer hake")
        add = "service add copy --unit ha-qemu@copy.service --prefer ling"
        preview = control(f"{add} --dry-run")
        print(preview)
        assert "[shared-disk:copy]" in preview
        assert "[duplicate-mac:copy]" in preview

        # This needs no report.
        control("service acknowledge one duplicate-mac:one")
        control("service acknowledge one --undo")
        assert "has no warning" in control("service acknowledge one duplicate-mac:copy", check=False)

        control("service stop one")
        print(control(add, check=False))
        site.wait("every node has refused", lambda: site.service("copy")["state"] == "failed", 120)
        assert "belongs to the guest one" in site.shell("ling", "journalctl -u ha-qemu@copy")
        assert "copy.run" not in control("files ls /guests")
        control("service start one")
        assert "moved live" in control("service move one tope --live")
        assert not open_warnings("one")

        control("service acknowledge copy shared-disk:copy duplicate-mac:copy")
        control("service start copy")
        site.wait("the first guest has findings", lambda: len(open_warnings("one")) == 2, 30)
        assert open_warnings("one") == {"shared-disk:one", "duplicate-mac:one"}
        print(control("health", check=False))
        assert "shared-disk:one" in json.dumps(json.loads(control("health --json", check=False)))
        control("service restart one")
        control("service remove copy")
        site.wait("the findings have ended", lambda: not open_warnings("one"), 30)
