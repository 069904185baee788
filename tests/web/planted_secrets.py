"""Saves a different marker in each kind of secret, as root would, on one node with Debian's fence_ipmilan."""

import json
import os
import re
import subprocess
import unicodedata
from base64 import b64decode, b64encode
from contextlib import contextmanager
from pathlib import Path

import trio

from totemd.alerts.delivery import run_here
from totemd.alerts.programs import outcome_lines
from totemd.client import open_files
from totemd.documents import encode
from totemd.ha.core.model.definitions import Definition, Resources, Supervision
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.paths import ROOT as SERVICES
from totemd.host.web.settings import SESSIONS
from totemd_lab.loopback.programs import Program
from totemd_lab.network.reservations import reserve_port
from totemd_lab.places import BOUND_TO_US, PYTHON
from totemd_lab.released import ROOT
from totemd_lab.waiting import wait_for

OLD_LINE = "# The web authority of a totemd cluster. Not for API tokens.\n"
FORMS = {
    "plain": str.encode,
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "mixed-line-ends": lambda text: text.replace("\n", "\r\n", 1).encode(),
    "no-final-newline": lambda text: text.rstrip().encode(),
    "trailing-blank-lines": lambda text: f"{text}\n\n".encode(),
    "spaces-only-line": lambda text: text.replace("\n", "\n  \n", 1).encode(),
    "trailing-spaces": lambda text: text.replace("\n", "  \n").encode(),
    "no-break-space": lambda text: text.replace("=", "\xa0=").encode(),
    "decomposed": lambda text: unicodedata.normalize("NFD", f"{text}# é\n").encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "windows-1252": lambda text: f"{text}# é\n".encode("cp1252"),
}
"""How people and their editors save a text."""
NOT_UTF8 = ("utf-16", "windows-1252")
"""These are refused when they are read, but must stay as secret as the others."""
STARTED = ("crlf", "bom", "old")
"""The resources that get a real start, which costs a process each."""
NAMES = ("db (copy 2).ocf", "é-茨.ocf", "db.OCF")
AGES = ("older", "current")
CHECKS = ("check command", "check URL", "followed URL")
GUESTS = {
    "db.podman": "--env=PASSWORD={}\n--publish=5432:5432\nlocalhost/db\n",
    "db.nspawn": "--directory=/srv/db\n--setenv=PASSWORD={}\n--boot\n",
}
LISTED_USERS = {"readers": 65531, "applications": 65532, "uidgid": 65533}
"""The uid that each section of the configuration lets use the daemon's socket."""

PACKAGES = re.compile(r"fence-agents|ipmitool|libfreeipmi|(lib)?openipmi|python3-(pexpect|ptyprocess|pycurl)")
CHATTY_AGENT = """\
#!/bin/sh
case $1 in
meta-data | -o)
    echo '<a><parameters><parameter name="password"/><parameter name="login"/><parameter name="url"/></parameters>
    <actions><action name="off"/><action name="status"/><action name="reboot"/></actions></a>' ;;
monitor) exit 7 ;;
stop) ;;
*) echo "ocf-exit-reason:refused: $OCF_RESKEY_password $OCF_RESKEY_login ${OCF_RESKEY_url#*//}" $(cat) >&2; exit 1 ;;
esac
"""
"""A resource agent and a fence agent that fails, and quotes its parameters."""
BOARD = """\
name "board"
set_working_mc 0x20
startlan 1
  addr 127.0.0.1 {port}
  priv_limit admin
  allowed_auths_admin md5
  guid a123456789abcdefa123456789abcdef
endlan
chassis_control "sh {directory}/chassis"
user 2 true "fencer" "{password}" admin 10 md5
"""
BOARD_COMMANDS = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n"


class Planter:
    """`markers` maps each marker to its secret's name. `journal` has what the agents' units have logged."""

    def __init__(self, node, directory):
        self.node = node
        self.directory = directory
        self.markers = {}
        self.journal = {}
        self.processes = ""
        self.mount = directory / "mount"
        self._install_agents()

    def marker(self, name):
        # IPMI allows 16 characters.
        marker = f"mk{os.urandom(6).hex()}"
        self.markers[marker] = name
        return marker

    def _install_agents(self):
        subprocess.run([ROOT / "tests/lab/fetch-debs", "fencing"], check=True, timeout=300)
        for package in (ROOT / "build/debs/fencing").iterdir():
            if PACKAGES.match(package.name):
                subprocess.run(["dpkg", "-x", package, self.directory], check=True, timeout=60)
        for name in ("usr/sbin/fence_chatty", "usr/lib/ocf/resource.d/lab/Chatty"):
            program = self.directory / name
            program.parent.mkdir(parents=True, exist_ok=True)
            program.write_text(CHATTY_AGENT)
            program.chmod(0o755)

    def _with_agents(self, *words):
        """Return a command that sees the agents in /usr, and has its own /run."""
        script = 'mount -t overlay -o "lowerdir=$0/usr:/usr" agents /usr && mount -t tmpfs run /run && exec "$@"'
        return [*BOUND_TO_US, "unshare", "--mount", "sh", "-c", script, self.directory, *words]

    def run(self, program, *lines):
        """Return the status, output and errors of each command line."""
        sockets = {"TOTEMD_SOCKET": self.node.socket, "TOTEMD_FILES_SOCKET": self.node.store.socket}
        output = subprocess.check_output(
            self._with_agents(PYTHON, ROOT / "tests/lab/probes/command_lines.py", Path(PYTHON).with_name(program)),
            input=json.dumps([line.split() for line in lines]).encode(),
            env={**os.environ, **sockets, "TOTEMD_SERVICE": "db"},
            timeout=300,
        )
        return json.loads(output)

    def _definition(self, name):
        password, login, url = (self.marker(f"{name}: {key}") for key in ("password", "login", "url"))
        return f"lab:Chatty\npassword={password}\nlogin={login}\nurl=db://app:{url}@db.example\n"

    def plant_files(self):
        with open_files(self.node.store.socket) as files:
            for directory in ("/agents", "/notes", "/vault"):
                files.make_directory(directory)
            files.put("/notes/public", self.marker("public").encode())
            files.put("/notes/marked", f"{self.marker('marked')}\n".encode(), mode=0o600)
            files.put("/private/key", self.marker("private").encode())
            for form, save in FORMS.items():
                for version in AGES:
                    files.put(f"/agents/{form}.ocf", save(self._definition(f"{version} agent, {form}")), mode=0o600)
                files.put(f"/notes/{form}", save(f"{OLD_LINE}{self.marker(f'old line, {form}')}\n"), mode=0o600)
            for name in (*NAMES, "renamed", "removed", "edited.ocf"):
                files.put(f"/agents/{name}", self._definition(name).encode(), mode=0o600)
            files.put("/agents/old.ocf", (OLD_LINE + self._definition("agent with the old line")).encode(), mode=0o600)
            files.rename("/agents/renamed", "/notes/renamed")
            files.remove("/agents/removed")

    def plant_services(self):
        """Save the definitions with a mode that is open to all, as release 0.6 did."""
        with open_files(self.node.store.socket) as files:
            for directory in ("/guests", SERVICES, DEFINITIONS):
                files.make_directory(directory, may_exist=True, mode=0o755)
            for age in AGES:
                for name, text in GUESTS.items():
                    files.put(f"/guests/{name}", text.format(self.marker(f"{age} {name}")).encode(), mode=0o644)
            command, checked, followed = self._checks("older")
            db = Definition(Resources(("ha-podman@db.service",), check=checked), supervision=Supervision(command))
            follower = Definition(Resources(("follower.service",)), follow=followed)
            files.put(f"{DEFINITIONS}/db", encode(db), mode=0o644)
            files.put(f"{DEFINITIONS}/follower", encode(follower), mode=0o644)

    def _checks(self, age):
        command, checked, followed = (self.marker(f"{age} {check}") for check in CHECKS)
        return f"PGPASSWORD={command};true", f"http://127.0.0.1/up?{checked}", f"http://127.0.0.1/primary?{followed}"

    def change_checks(self):
        """Use the commands, which also ask the runner and write to the history."""
        command, checked, followed = self._checks("current")
        changes = (f"db --check-command={command} --check={checked}", f"follower --follow={followed}")
        for result in self.run("totemctl", *(f"service set {change} --force --no-wait" for change in changes)):
            assert result[0] == 0, result

    def plant_marked_files(self):
        """Return the commands' results."""
        lines = ["files secret /vault", "files secret /notes/marked"]
        results = self.run("totemctl", *lines, f"web enable --port={reserve_port()} --timeout=0", "web disable")
        with open_files(self.node.store.socket) as files:
            files.put("/vault/inherited", f"{self.marker('inherited')}\n".encode(), mode=0o600)
            pem = files.get("/private/totemd-web-authority.pem").data.decode()
        self.markers[pem.partition("PRIVATE KEY-----")[2].split()[1]] = "web authority"
        return results[: len(lines)]

    def plant_setting(self):
        value = self.marker("setting")
        with self.node.client() as client:
            text = f"{client.config_show().text}\nbackup {{\n    password: {value}\n}}\n"
            text += "".join(f"{section} {{\n    uid: {uid}\n}}\n" for section, uid in LISTED_USERS.items())
            assert client.config_propose(text, what=f"backup.password set to {value}").accepted

    def plant_session(self, web, token):
        """Log in, and give the session's file to the user who runs the web service on a real host."""
        with open_files(self.node.store.socket) as files:
            files.make_directory(SESSIONS, mode=0o700)
            session = web.ask("POST", "/login", "", token, Origin=web.url).body["session"]
            (entry,) = files.list(SESSIONS)
            for path in (SESSIONS, entry.path):
                files.set_rights(path, owner="totemd-web")
        _group, key, _version = session.split(".")
        self.markers[key] = "session"
        self.journal["totemd-web.service"] = (web.directory / "web.log").read_text()

    def note_keys(self):
        """Take the start of each key as its marker, in each form that a program might print."""
        identity = json.loads((self.node.state / "identity").read_text())
        sending = re.search(r"sending (\S+)", self.node.key.read_text())
        keys = {"cluster key": sending[1], "node key": identity["private_key"]}
        for name, key in keys.items():
            start = b64decode(key)[:18]
            raw = start.replace(b"\0", b"").decode("latin-1")
            escaped = repr(start)[2:-1].replace("\\x00", "")
            self.markers |= dict.fromkeys((raw, escaped, start.hex(), b64encode(start).decode()), name)

    def plant_webhook(self):
        """Let the example handler fail. The alert service logs the outcome."""
        handler = self.directory / "alerts.d/webhook"
        handler.parent.mkdir(mode=0o755)
        url = f"http://127.0.0.1:{reserve_port()}/{self.marker('webhook')}"
        example = (ROOT / "packaging/alerts/webhook").read_text()
        text, count = re.subn(r"(?m)^URL = .*", f"URL = {url!r}", example)
        assert count == 1
        handler.write_text(text)
        handler.chmod(0o750)
        outcomes = trio.run(run_here, {}, None, handler.parent)
        self.journal["totemd-alerts.service"] = "\n".join(outcome_lines(outcomes))

    def start_agents(self):
        results = self.run("totemd-services", *(f"ocf start {name}" for name in STARTED))
        for name, (_, output, errors) in zip(STARTED, results, strict=True):
            self.journal[f"ha-ocf@{name}.service"] = output + errors

    @contextmanager
    def mounted(self):
        words = ["totemd.cli.files_daemon", "mount", self.mount, "--socket", self.node.store.socket]
        mount = Program("the mount", words, self.directory / "mount.log")
        mount.start()
        try:
            wait_for("the mount", (self.mount / "agents").exists, 60)
            yield
        finally:
            mount.stop()

    def edit(self, path, backupcopy):
        """Add a marker with vim, which saves a backup, and then dies and leaves its swap file."""
        script = self.directory / "edit.vim"
        script.write_text(
            f"set backup backupskip= backupcopy={backupcopy} directory=. updatecount=200\n"
            f"edit {self.mount}{path}\n"
            f"$put ='# {self.marker(f'{path}, saved by vim')}'\nwrite\n"
            f"$put ='# {self.marker(f'{path}, in the swap file')}'\npreserve\n"
            "call system('kill -KILL ' . getpid())\n"
        )
        words = ["vim", "-N", "-u", "NONE", "-i", "NONE", "-es", "-S", script]
        subprocess.run(words, stdin=subprocess.DEVNULL, check=False, timeout=120)

    def plant_fence_devices(self):
        """Return the results of `fence set`. Each form becomes an older version, and the board stays."""
        lines = []
        for form, save in FORMS.items():
            (self.directory / form).write_bytes(save(f"fence_chatty\npassword={self.marker(f'fence, {form}')}\n"))
            lines.append(f"fence set 1 {self.directory / form} --force")
        with self._board() as description:
            *results, tested, board = self.run("totemctl", *lines, "fence test 1", f"fence set 1 {description}")
        # A runner publishes the same sentence.
        self.journal["totemd-services.service"] = tested[2]
        assert board[0] == 0, board
        self.processes = (self.directory / "processes").read_text()
        return results

    @contextmanager
    def _board(self):
        """Simulate a board that takes a process list while ipmitool waits for its answer."""
        directory = self.directory
        port = reserve_port()
        password = self.marker("board")
        (directory / "lan.conf").write_text(BOARD.format(port=port, directory=directory, password=password))
        (directory / "commands").write_text(BOARD_COMMANDS)
        (directory / "chassis").write_text(f"ps -ewwo args >>{directory}/processes\necho power:1\n")
        description = f"fence_ipmilan\nip=127.0.0.1\nipport={port}\nusername=fencer\npassword={password}\n"
        (directory / "board.fence").write_text(f"{description}lanplus=1\ncipher=3\n")
        words = self._with_agents("ipmi_sim", "-n", "-p", "-c", "lan.conf", "-f", "commands", "-s", ".")
        with subprocess.Popen(words, cwd=directory) as board:
            try:
                wait_for("the board listens", lambda: f":{port:04X} " in Path("/proc/net/udp").read_text(), 30)
                yield directory / "board.fence"
            finally:
                board.kill()
