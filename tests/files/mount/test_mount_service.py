"""The shared files on booted hosts: the mount's unit, its guard, and the manual's services that read from the mount."""

import re

import pytest

from totemd_lab.booted import ROOT, BootedCluster
from totemd_lab.requirements import require
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

MOUNT, STORE, TARGET = "totemd-files-mount.service", "totemd-files.service", "totemd-files.target"
SHARED = "/etc/totemd/shared"
CONF = f"{SHARED}/app/app.conf"
APP = f"""\
[Service]
Type=oneshot
RemainAfterExit=yes
StandardOutput=append:/lab/out/%N
ExecStart=
ExecStart=cat {CONF}
ExecReload=cat {CONF}
"""
"""Records each configuration that it reads."""


def documented(unit):
    page = (ROOT / "docs/dependent-units.md").read_text()
    return re.search(rf"^# /etc/systemd/system/{unit}\n(.*?)^```", page, re.MULTILINE | re.DOTALL)[1]


def units():
    """The manual's units, and one for each row of its table that is wanted by multi-user.target, as packages are."""
    packaged = "[Unit]\n{0}={1}\nAfter={1}\n" + APP + "[Install]\nWantedBy=multi-user.target {2}\n"
    return {
        "app.service": documented("app.service"),
        "app.service.d/lab.conf": APP,
        "app-reload.service": documented("app-reload.service"),
        "strict.service": packaged.format("Requires", TARGET, TARGET),
        "lenient.service": packaged.format("Wants", TARGET, ""),
        "early.service": packaged.format("Wants", MOUNT, ""),
        "totemd-files-wait.service.d/lab.conf": "[Service]\nExecStart=\nExecStart=totemctl files wait --timeout 2\n",
        "totemd-.service.d/quick.conf": "[Service]\nRestartSec=300ms\n",
    }


@pytest.fixture
def room(request):
    require(request.node)
    with BootedCluster() as room:
        yield room


def eventually(machine, condition):
    assert wait_until(condition, 30), machine.journal()


def read_by(machine, service):
    """The configurations that a service has read since `forget_reads`, without repetitions."""
    file = machine.out / service
    return list(dict.fromkeys(file.read_text().split())) if file.exists() else []


def forget_reads(machine):
    for service in ("app", "strict", "lenient", "early"):
        (machine.out / service).unlink(missing_ok=True)


def refuses_writes(machine):
    return machine.run("sh", "-c", f"echo lost >{SHARED}/lost || mkdir -p {SHARED}/lost")[0] != 0


def test_services_find_current_files_and_the_host_boots_without_them(room):
    first, _, host = machines = [room.boot(number, 3, units(), ["totemd.service"]) for number in (1, 2, 3)]
    host.add_fuse()
    host.must("sh", "-c", f"mkdir -p {SHARED} && echo mine >{SHARED}/hidden")
    for machine in machines:
        machine.must("systemctl", "enable", STORE)
        machine.must("systemctl", "start", "--no-block", STORE)
    host.must("totemctl", "files", "wait", "--timeout", "60")
    host.wait_active(TARGET)
    assert first.property(TARGET, "ActiveState") == "inactive", "it has no /dev/fuse"
    host.must("sh", "-c", f"mkdir {SHARED}/app && echo one >{CONF}")
    assert host.must("sh", "-c", f"cat {SHARED}.local-*/hidden") == "mine\n"
    assert f"{SHARED}.local-" in host.must("totemctl", "files", "status")
    host.must("systemctl", "enable", "--now", "app", "app-reload", "strict", "lenient", "early")

    def write(text):
        put = f"echo {text} | totemctl files put /app/app.conf"
        eventually(first, lambda: first.run("sh", "-c", put)[0] == 0)

    write("two")
    eventually(host, lambda: read_by(host, "app") == ["one", "two"])
    check_the_mount_has_no_privileges(host)
    check_restarts(host)

    host.kill()
    write("three")
    forget_reads(host)
    host.start()
    eventually(host, lambda: read_by(host, "app") and read_by(host, "strict"))
    assert read_by(host, "app") == read_by(host, "strict") == ["three"]

    host.kill()
    write("four")
    forget_reads(host)
    host.start(with_address=False)
    host.wait_active("multi-user.target", 40)
    assert host.property("totemd.service", "StatusText") == "waiting for the address 10.78.0.3"
    assert read_by(host, "early") == read_by(host, "lenient") == ["three"]
    assert read_by(host, "app") == read_by(host, "strict") == []
    started = [int(host.property(unit, "ActiveEnterTimestampMonotonic")) for unit in (MOUNT, "totemd.service")]
    assert started == sorted(started), "the local replica does not wait for the daemon"
    assert refuses_writes(host)
    host.must("ip", "address", "add", "10.78.0.3/24", "dev", "eth0")
    eventually(host, lambda: read_by(host, "app") and read_by(host, "strict"))
    assert read_by(host, "app") == read_by(host, "strict") == ["four"]

    check_a_downgrade(host)


def check_the_mount_has_no_privileges(host):
    main = host.property(MOUNT, "MainPID")
    server = host.must("cat", f"/proc/{main}/task/{main}/children").strip()
    assert host.must("ps", "-o", "user=", "-p", server).strip() == "totemd"
    rights = host.must("cat", f"/proc/{server}/status")
    assert re.findall(r"^Cap(Inh|Prm|Eff|Amb):\s*0*$", rights, re.MULTILINE) == ["Inh", "Prm", "Eff", "Amb"]


def check_restarts(host):
    def running():
        return [host.property(unit, "InvocationID") for unit in (MOUNT, "app.service")]

    before = running()
    for command in (["restart"], ["kill", "--signal=KILL"]):
        store = host.property(STORE, "MainPID")
        host.must("systemctl", *command, STORE)
        eventually(host, lambda store=store: host.property(STORE, "MainPID") not in ("0", store))
        host.must("totemctl", "files", "wait", "--timeout", "60")
        assert running() == before, f"{command}: {host.journal()}"

    host.must("systemctl", "kill", "--signal=KILL", MOUNT)
    eventually(host, lambda: not {"", *before}.intersection(running()))
    host.wait_active("app.service")

    host.must("systemctl", "stop", STORE)
    eventually(host, lambda: host.property(MOUNT, "ActiveState") == "inactive")
    assert host.property(MOUNT, "Result") == "success"
    assert [host.property(unit, "ActiveState") for unit in (TARGET, "app", "lenient")] == [*["inactive"] * 2, "active"]
    assert host.must("ls", "-A", SHARED) == ""
    assert refuses_writes(host)


def check_a_downgrade(host):
    """`make install` of a version without totemd-files leaves its units and a dangling link."""
    host.must("rm", "/lab/bin/totemd-files")
    host.systemctl("restart", STORE)
    eventually(host, lambda: host.property(STORE, "ActiveState") == "failed")
    assert (host.property(STORE, "ExecMainStatus"), host.property(STORE, "NRestarts")) == ("203", "0")
