"""The host's units stay out of a service while the boot's targets are down, when systemd would unload them."""

import pytest

from totemd_lab.booted import BootedCluster

pytestmark = [pytest.mark.root, pytest.mark.systemd]

HOST = "hake"
DAEMON = "[Service]\nExecStart=sleep infinity\n"
UNITS = {
    "app.service": f"""\
{DAEMON}ExecStop=sleep 80
[Unit]
Wants=agent.service relayed.service local.service
""",
    "multi-user.target.d/host.conf": "[Unit]\nWants=agent.service relay.service\n",
    "agent.service": DAEMON,
    "relay.service": f"{DAEMON}[Unit]\nWants=relayed.service\n",
    "relayed.service": DAEMON,
    "site.target": "[Unit]\nAllowIsolate=yes\nWants=local.service\n",
    "local.service": DAEMON,
    "fresh@.service": DAEMON,
    "repair.target": """\
[Unit]
AllowIsolate=yes
Wants=basic.target totemd.service totemd-files.service totemd-services.service
""",
}
DEPARTURES = {
    "shutdown": "systemctl start --no-block --job-mode=replace-irreversibly poweroff.target",
    "rescue": "systemctl isolate --no-block repair.target",
}


def guarded(cluster):
    paths = cluster.shell(HOST, "ls /etc/systemd/system/*.d/zz-totemd-service.conf").split()
    return {path.split("/")[-2].removesuffix(".d") for path in paths}


@pytest.mark.parametrize("departure", DEPARTURES)
def test_a_scan_after_the_boot_target_has_stopped_takes_no_unit_of_the_host(departure):
    with BootedCluster((HOST,), UNITS) as cluster:
        cluster.create_cluster((HOST,), failure_timeout_s=5)
        host = cluster.node(HOST)
        cluster.shell(HOST, "systemctl set-default site.target && systemctl start default.target")
        cluster.shell(HOST, "totemctl service add app --unit app.service", timeout_s=120)
        assert guarded(cluster) == {"app.service"}

        cluster.shell(HOST, DEPARTURES[departure])
        for unit in ("multi-user.target", "site.target", "relay.service"):
            cluster.wait(f"{unit} is down", lambda unit=unit: host.property(unit, "ActiveState") == "inactive")
        # The new member's guard shows that the runner has scanned. The second scan begins after the first one's writes.
        for number in (1, 2):
            fresh = f"fresh@{number}.service"
            host.write(f"/etc/systemd/system/app.service.d/{number}.conf", f"[Unit]\nWants={fresh}\n")
            cluster.shell(HOST, "systemctl daemon-reload")
            cluster.wait(f"{fresh} has a guard", lambda fresh=fresh: fresh in guarded(cluster))

        assert guarded(cluster) == {"app.service", "fresh@1.service", "fresh@2.service"}
