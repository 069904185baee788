"""The kill at a deadline ends a unit's payload, and spares its stop commands from their fork to their exit."""

import pytest

from totemd_lab.booted import HOST_PYTHON, BootedCluster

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
    "slow.service": "[Service]\nExecStart=sleep infinity\nExecStopPost=sh /run/slow-exec 0.2 SERVICE_RESULT=signal\n",
    # systemd's child waits for the FIFO's writer before it runs the program.
    "late.service": "[Service]\nStandardInput=file:/run/late\nExecStart=sleep infinity\n",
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
    deadline = time.monotonic() + 10
    while cgroups.find([unit]):
        assert time.monotonic() < deadline, f"these survive: {cgroups.processes(unit)}"
        cgroups.Payload([unit], patience_s=0.5).kill()
    while subprocess.check_output(["systemctl", "show", "-P", "ActiveState", unit]) == b"deactivating\\n":
        assert time.monotonic() < deadline, "the stop hangs"
"""
# The next kill may have to wait for an unmount, so the first must leave no payload.
SINGLE_KILL = """\
import sys, time
from totemd.ha.runner import cgroups

unit = sys.argv[1]
cgroups.Payload([unit], patience_s=0.5).kill()
deadline = time.monotonic() + 10
while cgroups.processes(unit):
    assert time.monotonic() < deadline, f"these survive: {cgroups.processes(unit)}"
    time.sleep(0.01)
"""
KILL_WITH_A_BUSY_MOUNT = """\
import os, socket, time
from totemd.ha.runner import cgroups
from totemd.ha.runner.footprint import Footprint, Killer

# A descriptor in flight keeps the mount busy, and no process shows as its user.
ends = socket.socketpair()
directory = os.open("/run/busy", os.O_RDONLY)
socket.send_fds(ends[0], [b"x"], [directory])
os.close(directory)
killer = Killer()
killer.reserve(1)
killer.kill([Footprint("late", ["run-busy.mount", "late.service"], spared=["late.service"])])
time.sleep(0.1)
assert cgroups.processes("late.service")
os.open("/run/late", os.O_WRONLY | os.O_NONBLOCK)
while killer.is_busy("late"):
    time.sleep(0.1)
assert os.path.ismount("/run/busy")
assert not cgroups.processes("late.service")
"""
KILL_WITH_A_STALLED_EXEC = """\
import os, time
from totemd.ha.runner import cgroups

began = time.time()
cgroups.Payload(["payload@stalled.service", "payload@writer.service"], patience_s=3).kill()
assert time.time() > began + 3
assert os.stat("/run/written").st_mtime < began + 2
"""
# To the kill, a process looks as if it were in an exec while its environment is unreadable.
SLOW_EXEC = f"""\
exec env -i PAD=$(printf %09000d 0) $2 {HOST_PYTHON} - $(printf %09000d 0) <<END
import ctypes, mmap, time
protect = ctypes.CDLL(None).mprotect
start = int(open("/proc/self/stat").read().split()[49])
page = ctypes.c_void_p(start - start % mmap.PAGESIZE)
assert protect(page, mmap.PAGESIZE, 0) == 0
open("/run/ready", "w").close()
time.sleep($1)
assert protect(page, mmap.PAGESIZE, mmap.PROT_READ | mmap.PROT_WRITE) == 0
open("/run/finished", "w").close()
END
"""
WAIT = "touch /run/ready; read line </run/fifo"
PAYLOADS = {
    "no-environment": "exec env -i sh -c 'touch /run/ready; exec env -i sleep 1000'",
    "name-in-parentheses": f"printf '(a) b)' >/proc/$$/comm; {WAIT}",
    "fork-named-systemd": f"cp /bin/sh /var/tmp/systemd; exec /var/tmp/systemd -c '({WAIT}) & wait'",
    "named-executor": f"cp /bin/sh /var/tmp/systemd-executor; exec /var/tmp/systemd-executor -c '{WAIT}'",
    "always-in-exec": """\
echo 'exec sh /run/again' >/run/again
for i in $(seq 15); do
    sh /run/again &
    setsid sh /run/again &
done
touch /run/ready
exec sh /run/again
""",
    "always-forking": """\
for i in $(seq 100); do
    while :; do (read line </run/fifo) & kill $!; wait; done &
done
touch /run/ready
wait
""",
    "endless-exec": "exec sh /run/slow-exec 1000",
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
        cluster.shell("hake", "mkfifo /run/fifo")
        cluster.node("hake").write("/run/slow-exec", SLOW_EXEC)
        yield cluster


@pytest.mark.parametrize("name", ["plain", "confined"])
def test_every_stop_command_completes(cluster, name):
    cluster.shell("hake", f"{HOST_PYTHON} - {name}.service {ROUNDS}", KILLER, timeout_s=240)
    assert cluster.shell("hake", f"cat /run/{name}", check=False).count("stopped") == ROUNDS


def test_a_stop_command_with_a_slow_exec_completes(cluster):
    cluster.shell("hake", f"{HOST_PYTHON} - slow.service 1", KILLER)
    assert cluster.node("hake").path("/run/finished").exists()


@pytest.mark.parametrize("name", PAYLOADS)
def test_a_payload_does_not_pass_for_a_stop_command(cluster, name):
    host = cluster.node("hake")
    unit = f"payload@{name}.service"
    host.write(f"/run/{name}", PAYLOADS[name])
    cluster.shell("hake", f"rm -f /run/ready && systemctl start {unit}")
    cluster.wait("the payload runs", host.path("/run/ready").exists)
    cluster.shell("hake", f"{HOST_PYTHON} - {unit}", SINGLE_KILL)
    cluster.wait("systemd has seen the kill", lambda: host.property(unit, "Result") == "signal")


def test_a_payload_that_starts_during_the_unmount_is_killed(cluster):
    cluster.shell("hake", "mkfifo /run/late && mount --mkdir -t tmpfs busy /run/busy && systemctl start late")
    cluster.shell("hake", f"{HOST_PYTHON} -", KILL_WITH_A_BUSY_MOUNT)


def test_a_stalled_exec_gives_the_rest_of_the_payload_no_time(cluster):
    host = cluster.node("hake")
    host.write("/run/stalled", "exec sh /run/slow-exec 1000")
    host.write("/run/writer", "while sleep 0.01; do echo >>/run/written; done")
    cluster.shell("hake", "rm -f /run/ready && systemctl start payload@stalled payload@writer")
    cluster.wait("the payloads run", lambda: host.path("/run/ready").exists() and host.path("/run/written").exists())
    cluster.shell("hake", f"{HOST_PYTHON} -", KILL_WITH_A_STALLED_EXEC)
    for unit in ("payload@stalled.service", "payload@writer.service"):
        cluster.wait(f"{unit} is killed", lambda unit=unit: host.property(unit, "Result") == "signal")
