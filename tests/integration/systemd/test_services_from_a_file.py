"""`service apply` with real runners and units, and a saved definition that comes back through the mount."""

import pytest

from totemd_lab.booted import NETWORK, BootedCluster
from totemd_lab.requirements import require
from totemd_lab.waiting import wait_for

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

        assert "1 removed" in apply(first, table("web", "app", 1, 1), "--prune")
        assert running(hosts, "db") == [False, False]


def addresses(host):
    listed = sh(host, "ip -o address")
    return [number for number in range(1, 5) if f" {NETWORK.format(100 + number)}/" in listed]


def test_parts_pass_between_running_services_and_addresses_come_without_a_restart(request):
    require(request.node)
    # Each start and stop is logged, and a stop takes long enough for an early start elsewhere to show.
    note = "sh -c 'echo $$(date +%%s.%%N) {} >>/run/%N.log'"
    unit = f"{SLEEPER}ExecStartPre={note.format('start')}\nExecStop=sleep 2\nExecStopPost={note.format('stop')}\n"
    units = {"app.service": unit, "db.service": unit}
    with BootedCluster() as room:
        hosts = [room.boot(number, 2, units, ["totemd.service", "totemd-files.service"]) for number in (1, 2)]
        first, second = hosts
        for host in hosts:
            sh(host, "totemctl files wait --no-mount --timeout 80")

        def must_apply(text, options=""):
            sh(first, f"totemctl service apply - --prune --timeout 60 {options} <<'EOF'\n{text}EOF\n")

        must_apply(table("web", "app", 1, 1) + table("db", "db", 2, 2))

        must_apply(table("web", "db", 2, 1) + table("db", "app", 1, 2))
        assert (running(hosts, "db"), running(hosts, "app")) == ([True, False], [False, True])
        assert [addresses(host) for host in hosts] == [[2], [1]]

        renamed = table("web", "db", 2, 1) + table("renamed", "app", 1, 1)
        assert "handover is unfinished" in apply(first, renamed, "--prune --timeout 0")
        must_apply(renamed)
        assert (running(hosts, "app"), addresses(first), addresses(second)) == ([True, False], [1, 2], [])
        sh(second, "totemctl service rename renamed app")
        assert running(hosts, "app") == [True, False]

        pid = first.property("app.service", "MainPID")
        for numbers in ([1, 3], [3, 1], [3], [3, 4]):
            options = " ".join(f"--address {NETWORK.format(100 + number)}/24" for number in numbers)
            sh(second, f"totemctl service set app {options}")
            assert (addresses(first), addresses(second)) == (sorted([2, *numbers]), [])
            assert first.property("app.service", "MainPID") == pid

        for name in ("app", "db"):
            lines = [line.split() for host in hosts for line in sh(host, f"cat /run/{name}.log").splitlines()]
            events = [event for _, event in sorted(lines)]
            assert events == ["start", "stop"] * (len(events) // 2) + ["start"]

        # The dead man's switch knows of the added address. The kernel would keep it for most of the grace period.
        sh(first, "systemctl mask --runtime totemd-services; systemctl kill --kill-whom=main -s KILL totemd-services")
        end_deadline = "dd if=/dev/zero of=$file bs=8 count=1 conv=notrunc"
        sh(first, f"for file in /run/totemd-services/*.deadline; do {end_deadline}; done")
        wait_for("the addresses are gone", lambda: not addresses(first), 10)
