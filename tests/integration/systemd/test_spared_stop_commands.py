"""The kill at a deadline ends a unit's payload, and spares its stop commands from their fork to their exit."""

import pytest

from totemd_lab.booted import BootedCluster

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.gate, pytest.mark.debian13]

ROUNDS = 50
UNDONE = """\
[Unit]
StartLimitIntervalSec=0
[Service]
Type=exec
ExecStart=sleep infinity
ExecStopPost=env env env sh -c 'setsid -w true && env -i sleep 0.02 && echo stopped >>/run/%N'
"""
UNITS = {
    "plain.service": UNDONE,
    # For this setting, systemd's child forks a helper of its own.
    "confined.service": UNDONE + "PrivateUsers=yes\n",
    "payload@.service": """\
[Service]
ExecStart=sh /run/%i
KillMode=process
""",
}
# Kills without a pause, and so meets each moment of a command's start, as the periodic kill does on a busy host.
KILLER = """\
import subprocess, sys, time
from totemd.ha.runner import cgroups

unit, rounds = sys.argv[1], int(sys.argv[2])
for _ in range(rounds):
    subprocess.run(["systemctl", "start", unit], check=True)
    (cgroup,) = cgroups.find([unit])
    deadline = time.monotonic() + 10
    while cgroups.find([unit]):
        assert time.monotonic() < deadline, f"these survive: {cgroups.processes(unit)}"
        cgroups.kill_each(cgroup, spare_stop_commands=True)
    while subprocess.check_output(["systemctl", "show", "-P", "ActiveState", unit]) == b"deactivating\\n":
        assert time.monotonic() < deadline, "the stop hangs"
"""
WAIT = "touch /run/ready; read line </run/fifo"
PAYLOADS = {
    "no-environment": "exec env -i sh -c 'touch /run/ready; exec env -i sleep 1000'",
    "name-in-parentheses": f"printf '(a) b)' >/proc/$$/comm; {WAIT}",
    "fork-named-systemd": f"cp /bin/sh /var/tmp/systemd; exec /var/tmp/systemd -c '({WAIT}) & wait'",
    "named-executor": f"cp /bin/sh /var/tmp/systemd-executor; exec /var/tmp/systemd-executor -c '{WAIT}'",
    "user-manager": """\
export HOME=/run/home XDG_RUNTIME_DIR=/run/home
mkdir -p $HOME/.config/systemd/user
printf '[Service]\\nExecStart=touch /run/ready\\n' >$HOME/.config/systemd/user/ready.service
exec /lib/systemd/systemd --user --unit=ready.service
""",
}


@pytest.fixture(scope="module")
def cluster():
    with BootedCluster(["hake"], UNITS) as cluster:
        cluster.shell("hake", "mkfifo /run/fifo && sed 's/ -m [^ ]*//' $(command -v totemctl) >/run/python")
        yield cluster


def kill(cluster, unit, rounds=1):
    cluster.shell("hake", f"sh /run/python - {unit} {rounds}", KILLER, timeout_s=240)


@pytest.mark.parametrize("name", ["plain", "confined"])
def test_every_stop_command_completes(cluster, name):
    kill(cluster, f"{name}.service", ROUNDS)
    assert cluster.shell("hake", f"cat /run/{name}", check=False).count("stopped") == ROUNDS


@pytest.mark.parametrize("name", PAYLOADS)
def test_a_payload_does_not_pass_for_a_stop_command(cluster, name):
    host = cluster.node("hake")
    unit = f"payload@{name}.service"
    host.write(f"/run/{name}", PAYLOADS[name])
    cluster.shell("hake", f"rm -f /run/ready && systemctl start {unit}")
    cluster.wait("the payload runs", host.path("/run/ready").exists)
    kill(cluster, unit)
    assert host.property(unit, "Result") == "signal"
