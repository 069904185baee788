"""Namespaces in which the programs for agents, DRBD, guests and the firewall find stand-ins and no host's state."""

import json
import os
import signal
import sys
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from totemd_lab.places import Namespace, run
from totemd_lab.released import ROOT
from totemd_lab.waiting import wait_for

PASSWORD = "correct horse #1"
CONSENT = 4
"""The exit status with which DRBD's handler lets a host write without its peer."""
GUESTS = "/var/lib/guests"

RESOURCE_AGENT = """\
#!/bin/sh
state=/run/$OCF_RESOURCE_INSTANCE.active
case $1 in
meta-data) echo '<a><parameters><parameter name="user"/><parameter name="password"/></parameters></a>' ;;
start) echo "$OCF_RESKEY_user:$OCF_RESKEY_password" | tee "$state" >/run/started ;;
stop) rm "$state" ;;
monitor)
    [ -e "$state" ] || exit 7
    # Stop the unit once the resource runs.
    kill -TERM $PPID ;;
esac
"""
FENCE_AGENT = f"""\
#!/bin/sh
[ "$1" = -o ] || exec grep -qx 'password={PASSWORD}'
echo '<a><parameters><parameter name="password"/></parameters>
<actions><action name="off"/><action name="status"/><action name="reboot"/></actions></a>'
"""
DRBDSETUP = """\
#!/bin/sh
case $1 in
show) echo 'resource data { volume 0 { device minor 0; } }' ;;
get-gi) printf '%016X:' 0xA0 0xB0 0xC0 0xD0 ;;
esac
"""
PROC_DRBD = """\
version: 8.4.11 (api:1/proto:86-101)
 0: cs:WFConnection ro:{role}/Unknown ds:UpToDate/DUnknown C r-----
    ns:0 nr:0 wo:f oos:0
"""
DIFFERING = PROC_DRBD.replace("WFConnection", "Connected").replace("DUnknown", "UpToDate").replace("oos:0", "oos:8")
PROGRAMS = {
    "lib/ocf/resource.d/lab/Database": RESOURCE_AGENT,
    "local/sbin/fence_lab": FENCE_AGENT,
    "local/sbin/drbdsetup": DRBDSETUP,
}


class Host:
    """Runs the programs of version `installed` as they would run on a node's host."""

    def __init__(self, namespace, installed):
        self.namespace = namespace
        self.installed = installed

    def path(self, path):
        return Path(f"/proc/{self.namespace.pid}/root{path}")

    def run(self, node, line, status=0, **environment):
        program, *words = line.split()
        environment |= {"TOTEMD_SOCKET": node.socket, "TOTEMD_FILES_SOCKET": node.store.socket}
        command = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', node.name]
        command += ["env", "TOTEMD_SERVICE=db", *(f"{name}={value}" for name, value in environment.items())]
        done = run(self.namespace, [*command, self.installed.program(program), *words], check=False, timeout_s=60)
        assert done.returncode == status, done
        return done

    def ask(self, node, line):
        return json.loads(self.run(node, f"totemctl --json {line}").stdout)

    def start_agent(self, node, name):
        """Start and stop a resource. Return the parameters that its agent got."""
        self.path("/run/started").unlink(missing_ok=True)
        self.run(node, f"totemd-services ocf start {name}")
        return self.path("/run/started").read_text().strip()

    def fence_peer(self, node, role, status):
        """Call the handler as DRBD does on a freshly booted host that has no link to its peer."""
        run(self.namespace, ["rm", "-rf", "/run/totemd-drbd"])
        self.path("/proc/drbd").write_text(PROC_DRBD.format(role=role))
        return self.run(node, "totemd-services drbd fence-peer data", status).stderr

    def poll_differences(self, node, state, event=""):
        """Return a runner's warnings about differing disks, and whether it would reconnect them."""
        self.path("/proc/drbd").write_text(state)
        return json.loads(self.run(node, f"python {ROOT}/tests/lab/probes/drbd_differences.py data {event}").stdout)

    def guest_unit(self, node, action, name, **environment):
        """Run a command of ha-qemu@NAME.service, and return its output."""
        services = {one["name"]: one for one in self.ask(node, "service list")["services"]}
        self.path(f"/run/{name}").mkdir(exist_ok=True)
        environment |= {"RUNTIME_DIRECTORY": f"/run/{name}", "TOTEMD_SERVICE": name}
        environment |= {"TOTEMD_FENCING_TOKEN": services[name]["token"]}
        return self.run(node, f"totemd-services qemu {action} {name}", **environment).stdout

    def guest_memory(self, name):
        """Return the memory with which a guest has begun to run."""
        memory = self.path(f"/run/{name}/memory")
        wait_for("the guest shows its memory", memory.exists, 10)
        return memory.read_bytes()

    def firewall_table(self, node):
        """Return the lines of the table that is loaded on a host that has lost it."""
        run(self.namespace, ["nft", "add table inet totemd; delete table inet totemd"])
        self.ask(node, "firewall apply")
        return run(self.namespace, ["nft", "--stateless", "list", "table", "inet", "totemd"]).stdout.splitlines()


@contextmanager
def host_with_agents(directory, installed):
    """The agents, drbdsetup and /proc/drbd are stand-ins."""
    for name, text in PROGRAMS.items():
        program = directory / "usr" / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(text)
        program.chmod(0o755)
    with closing(Namespace(["/run"])) as namespace:
        run(namespace, ["mount", "-t", "overlay", "-o", f"lowerdir={directory}/usr:/usr", "lab", "/usr"])
        run(namespace, ["mount", "-t", "tmpfs", "lab", "/proc"])
        run(namespace, ["sh", "-ec", "cd /proc; mkdir self 1; touch self/mounts self/mountinfo 1/cgroup"])
        yield Host(namespace, installed)


@contextmanager
def host_with_state(directory, installed):
    """`directory` is the host's /var/lib, and /run/qemu-model stands in for QEMU."""
    hidden = [path for path in ("/run", "/etc/systemd", "/etc/corosync") if Path(path).exists()]
    with closing(Namespace(hidden)) as namespace:
        run(namespace, ["mount", "--bind", str(directory), "/var/lib"])
        host = Host(namespace, installed)
        qemu = host.path("/run/qemu-model")
        model = f"{sys.executable} {ROOT}/tests/lab/probes/qemu_model.py"
        # The guest outlives the command that starts it, and must not hold that command's pipes.
        qemu.write_text(f'#!/bin/sh\nexec {model} "$@" >>"$0.log" 2>&1\n')
        qemu.chmod(0o755)
        try:
            yield host
        finally:
            for pid in host.path("/run").glob("*/pid"):
                with suppress(ProcessLookupError):
                    os.kill(int(pid.read_text()), signal.SIGKILL)
