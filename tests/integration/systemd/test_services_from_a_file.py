"""`service apply` with real runners and units, and a saved definition that comes back through the mount."""

import pytest

from totemd_lab.booted import NETWORK, BootedCluster
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

SLEEPER = "[Service]\nExecStart=sleep 1000\n"
UNITS = {
    **{f"{name}.service": SLEEPER for name in ("app", "db", "helper")},
    **{f"needy{number}.service": f"[Unit]\nRequires=helper.service\n{SLEEPER}" for number in (1, 2)},
    **{f"srv-{name}.mount": "[Mount]\nWhat=/srv/disk.img\nType=ext4\nOptions=loop\n" for name in "ab"},
}


def sh(host, command):
    return host.must("sh", "-ec", command, timeout_s=120)


def table(name, unit, number, node):
    address = NETWORK.format(100 + number)
    return f'[service.{name}]\nunit = "{unit}"\naddress = "{address}/24"\nprefer = {node}\ngrace = 60\n'


def apply(host, text, options=""):
    return sh(host, f"totemctl service apply - --timeout 60 {options} 2>&1 <<'EOF' || true\n{text}EOF\n")


def running(hosts, unit):
    return [host.property(f"{unit}.service", "ActiveState") == "active" for host in hosts]


def test_a_new_cluster_gets_its_services_from_a_file(request):
    require(request.node)
    with BootedCluster() as room:
        hosts = [room.boot(number, 2, UNITS, ["totemd.service", "totemd-files.service"]) for number in (1, 2)]
        first, second = hosts
        for host in hosts:
            host.add_fuse()
            sh(host, "systemctl start totemd-files-mount; totemctl files wait --timeout 80")

        assert "tied to helper.service" in apply(first, table("a", "needy1", 1, 1) + table("b", "needy2", 2, 1))
        assert "on the same disk" in apply(first, table("a", "srv-a.mount", 1, 1) + table("b", "srv-b.mount", 2, 1))
        assert "[service." not in sh(first, "totemctl service export")

        sh(second, "systemctl start db")
        pid = second.property("db.service", "MainPID")
        text = table("web", "app", 1, 1) + 'after = "db"\n' + table("db", "db", 2, 2)
        assert "Applied: 2 added" in apply(first, text)
        assert second.property("db.service", "MainPID") == pid
        assert "Nothing changed" in apply(second, text)
        assert "Nothing changed" in sh(second, "totemctl service export | totemctl service apply - --prune")

        stored = "/etc/totemd/shared/totemd-services/definitions/web"
        sh(first, f"totemctl service move web 2; cp {stored} /run/saved; totemctl service move web 1")
        for put_back in (f"cat /run/saved >{stored}", f"cp /run/saved {stored}.new; mv {stored}.new {stored}"):
            sh(first, f"totemctl service set web --check-failures 9; {put_back}")
            sh(first, f"totemctl files get /totemd-services/definitions/web | cmp - {stored}")
            assert "Nothing changed" in sh(first, "totemctl service set web --check-failures 3")
            assert running(hosts, "app") == [True, False]

        swapped = table("web", "db", 2, 1) + table("renamed", "app", 1, 2)
        assert "service stop db" in apply(first, swapped, "--prune")
        sh(first, "totemctl service stop web; totemctl service stop db")
        assert "1 added, 1 changed, 1 removed" in apply(first, swapped, "--prune")
        sh(first, "totemctl service start web")
        assert (running(hosts, "db"), running(hosts, "app")) == ([True, False], [False, True])

        assert "1 removed" in apply(first, table("web", "db", 2, 1), "--prune")
        assert running(hosts, "app") == [False, False]
