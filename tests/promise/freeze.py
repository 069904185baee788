"""Add the previous release's archive of stored data to archives/. Needs root, nft and the git history.

    PYTHONPATH=tests/lab .venv/bin/python tests/promise/freeze.py

The release's own programs write the data, and their answers make the manifest. See archives/README.md.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing
from hashlib import sha256
from pathlib import Path

from frozen import ARCHIVES, WEB_PORT_OFFSET, WITNESS_ADDRESS, WITNESS_PORT_OFFSET, ask, browse, commands, web_console
from hosts import CONSENT, DIFFERING, GUESTS, PASSWORD, host_with_agents, host_with_state
from runners import Site

from managed import check_equal, edited, left
from totemd_lab.loopback import LoopbackCluster, Witness, retry_until, settled, wait_writable
from totemd_lab.network.reservations import BLOCK
from totemd_lab.released import PREVIOUS_RELEASE, ROOT, install_released
from totemd_lab.waiting import wait_for
from web_service import web_service

FIRST_PORT = 8701
"""Each archive has its own ports, below those that other tests reserve."""
STATE_TIMEOUT = "StateTimeout=999999999\n"
SECRET_LINE = "# The web authority of a totemd cluster. Not for API tokens."
EVERY_SETTING = (
    "--unit srv-db.mount --unit db@main.service --unit db.socket --unit db.timer --unit db.path "
    "--address 192.0.2.11/24 --address 2001:db8::11/64 --interface eth1 --check tcp://127.0.0.1:5432 "
    "--prefer hake,ling --allow hake,ling --failback --grace 60 --stop-timeout 4.5 --watchdog 10"
)
SERVICES_FILE = """\
[service.cache]
unit = ["cache.service"]
address = ["192.0.2.12/24"]
prefer = ["hake", "ling"]
memory = "1G"
grace = 60

[service.web]
unit = ["nginx.service"]
after = ["cache"]
prefer = ["hake"]
grace = 60
"""


class Freezer:
    """A cluster of two nodes that stores one kind of data in each of its steps."""

    def __init__(self, release, directory, port, opened):
        self.release, self.directory, self.opened = release, directory, opened
        self.kept = directory / "kept"
        (self.kept / "var-lib").mkdir(parents=True)
        self.cluster = opened.enter_context(LoopbackCluster(directory, release.python, port))
        self.hake, self.ling = self.cluster.form("hake", "ling", token_ms=5000)
        self.manifest = {"commit": release.commit, "port": port}
        self.questions = ["cluster config show", "cluster config history", "history --limit 1000"]
        """The commands whose answers the manifest gets. Each daemon can answer these alone."""
        self.store_questions = []
        self.requests = []
        """Requests to the HTTP API, as "TOKEN METHOD PATH"."""

    def ask(self, *lines, node=None):
        return ask(self.release, node or self.hake, *lines)

    def probe(self, node, *words):
        return json.loads(self.release.script("probes/stored_files.py", str(node.store.socket), *words))

    def put(self, path, text, options=""):
        source = self.directory / "content"
        source.write_text(text)
        self.ask(f"files put {options} {path} {source}")

    def scratch(self):
        return Path(tempfile.mkdtemp(dir=self.directory))

    def configuration(self):
        self.ling.run("config", "apply", str(edited(self.ling)), "-m", "a longer timeout")
        settled(self.cluster.nodes)
        self.hake.run("rotate-key")
        settled(self.cluster.nodes)

    def files(self):
        self.cluster.start_stores()
        self.manifest["between_changes"] = {"/flushed": self.probe(self.hake, "write", "/flushed")}
        self.ask("files limits --entries 5000")
        self.store_questions += ["files limits", "files locks"]

    def tokens(self):
        roles = {"viewer": "viewer", "operator": "operator --ttl 90d", "admin": "admin", "revoked": "admin"}
        self.create_tokens(roles)
        self.ask("token revoke revoked")
        self.questions.append("token list")
        self.requests += [f"{name} GET /files/flushed/hosts" for name in ("viewer", "admin")]

    def create_tokens(self, roles):
        created = self.ask(*(f"token create {name} --role {role}" for name, role in roles.items()))
        self.manifest.setdefault("tokens", {}).update(zip(roles, (one["token"] for one in created), strict=True))
        self.requests += [f"{name} GET /whoami" for name in roles]

    def oncall_token(self):
        self.create_tokens({"oncall": "oncall"})
        self.requests.append("oncall DELETE /files/flushed/hosts")

    def descendants(self):
        self.create_tokens({"a": "admin", "b": "admin"})
        tokens = self.manifest["tokens"]
        with web_service(self.scratch(), self.hake.socket, self.hake.store.socket, self.release.python) as web:
            for name in "ab":
                created = web.ask("POST", "/api/v1/tokens", tokens[name], {"name": f"{name}-child"})
                tokens[f"{name}-child"] = created.body["token"]
                self.requests.append(f"{name}-child GET /whoami")

    def services(self):
        self.site = self.opened.enter_context(closing(Site(self.cluster, self.scratch(), self.release)))
        self.site.start_runners(self.release, range(2))
        self.ask(f"service add db {EVERY_SETTING}", "service add idle --unit idle --allow hake --grace 60")
        self.ask("service stop idle")
        self.store_questions.append("service list")

    def services_file(self):
        (self.kept / "written.toml").write_text(SERVICES_FILE)
        self.ask(f"service apply {self.kept}/written.toml")

    def payloads(self):
        self.ask("service add shop --unit shop --payload docker:shop --prefer hake --grace 60")

    def define_guests(self, names=("vm", "paused")):
        self.ask("files mkdir --parents /guests")
        for name in names:
            # A regular file would do only with its ctime, which no archive keeps.
            command = f"/run/qemu-model rbd:pool/{name} /run/{name}/memory"
            self.put(f"/guests/{name}.qemu", f"StateDirectory={GUESTS}\n{STATE_TIMEOUT}{command}\n")
            self.ask(f"service add {name} --unit ha-qemu@{name}.service --allow hake --grace 60")
        self.manifest["guests"] = dict.fromkeys(names)

    def stop_runners(self):
        self.ask("node drain ling", "service maintenance on")
        self.site.close()
        wait_for("the runners are gone", lambda: self.site.connected() == 0, 20)

    def export_services(self):
        (exported,) = self.ask("service export")
        (self.kept / "exported.toml").write_text(exported["toml"])
        self.manifest["services_files"] = ["written.toml", "exported.toml"]

    def save_guests(self):
        with host_with_state(self.kept / "var-lib", self.release) as host:
            host.path(GUESTS).mkdir()
            for name in self.manifest["guests"]:
                host.guest_unit(self.hake, "start", name)
                self.manifest["guests"][name] = sha256(host.guest_memory(name)).hexdigest()
                if name == "paused":
                    pause_guest(host.path(f"/run/{name}/qmp"))
                pid = host.path(f"/run/{name}/pid")
                said = host.guest_unit(self.hake, "stop", name, MAINPID=int(pid.read_text()), TOTEMD_MOVING=1)
                assert "is saved" in said, said
                pid.unlink()

    def firewall(self):
        with host_with_state(self.kept / "var-lib", self.release) as host:
            host.ask(self.hake, f"firewall set {ROOT}/examples/firewall/restricted-ssh.nft")
            host.ask(self.hake, "firewall enable --timeout=0")
            self.manifest["firewall"] = {"table": host.firewall_table(self.hake)}
            self.manifest["firewall"]["status"] = host.ask(self.hake, "firewall status")

    def web_authority(self):
        port = self.cluster.port + WEB_PORT_OFFSET
        (enabled,) = self.ask(f"web enable --port={port} --name=ui.example.org --timeout=0")
        (self.kept / "web").mkdir()
        with web_console(self.kept / "web", self.hake, port, enabled["certificate"], self.release.python):
            _, body = browse(self.hake, port, enabled["certificate"], "/login", body=self.manifest["tokens"]["admin"])
        self.manifest["web"] = {"enabled": enabled, "session": json.loads(body)["session"]}
        self.requests.append("admin GET /files/private/totemd-web-authority.pem")

    def secrets(self):
        self.put("/erased", "first-password-51c7", "--secret")
        self.put("/draft", "earlier")
        earlier = self.probe(self.hake, "describe")["entries"]["/draft"]["version"]
        self.put("/draft", "secret", "--secret")
        self.ask("files mv /draft /secret", "files mkdir /vault", "files secret /vault")
        self.put("/vault/key", "secret")
        self.requests += [f"admin GET /files/{path}" for path in ("secret", "erased", "vault/key")]
        self.requests.append(f"admin GET /files/draft?version={earlier}")

    def quotas(self):
        self.ask("files mkdir /limited", "files quota /limited --total 1K --entries 10")
        self.store_questions.append("files quota")
        self.manifest["quota"] = {"path": "/limited", "bytes": 1024}

    def witness(self):
        port = self.cluster.port + WITNESS_PORT_OFFSET
        self.server = Witness(self.directory, self.release.python, address=WITNESS_ADDRESS, port=port)
        self.opened.enter_context(self.server).enrol(self.hake.socket, self.ling.socket)
        self.wait_covered()

    def wait_covered(self):
        stores = self.cluster.stores
        retry_until("the files are covered", lambda: all(one.status()["witness"] == "ready" for one in stores), 60)

    def agents(self):
        """ling catches up later. So it does not know who wrote the files, and depends on the approvals."""
        self.ling.store.stop_cleanly()
        self.wait_alone()
        with host_with_agents(self.scratch(), self.release) as host:
            self.ask("files mkdir /agents")
            self.put("/agents/plain.ocf", "lab:Database\nuser=alice\nmonitor-interval=5s\n")
            secret = f'{SECRET_LINE}\nocf:lab:Database\nuser=bob\npassword="{PASSWORD}"\n'
            self.put("/agents/secret.ocf", secret, "--mode 600")
            self.put("/agents/unapproved.ocf", "lab:Database\n")
            # A node that knows the author approves a definition when it reads it.
            self.manifest["agents"] = {name: host.start_agent(self.hake, name) for name in ("plain", "secret")}
            host.fence_peer(self.hake, "Primary", CONSENT)
            self.differing_disks(host)
            host.path("/run/device").write_text(f'fence_lab\npassword="{PASSWORD}"\n')
            host.ask(self.hake, "fence set hake /run/device --timeout 42")
        self.ling.store.start()
        check_equal(self.cluster.stores)
        self.wait_covered()
        self.store_questions.append("fence list")
        paths = "agents/plain.ocf", "agents/secret.ocf", "totemd-fencing/1"
        self.requests += [f"admin GET /files/{path}" for path in paths]

    def differing_disks(self, host):
        warnings, _ = host.poll_differences(self.hake, DIFFERING.format(role="Primary"), "failed-verify")
        self.manifest["disk_warnings"] = warnings

    def files_backup(self):
        assert commands(self.release, self.hake, f"files backup {self.kept}/files.tar.gz")[0].status == 0
        self.manifest["files_backup"] = self.probe(self.hake, "describe")["entries"]

    def cluster_backup(self):
        backup = self.kept / "sea.backup"
        self.ask(f"cluster backup {backup}")
        files = " ".join(self.hake.files)
        check, tokens, services = self.ask(f"cluster restore {backup} --check {files}", "token list", "service list")
        entries = self.probe(self.hake, "describe")["entries"]
        self.manifest["backup"] = {"check": check, "tokens": tokens, "services": services, "entries": entries}

    def ticket(self):
        self.manifest["ticket"] = self.ling.ask("invite", "--ttl", "86400")["ticket"]

    def ticket_to_revoke(self):
        self.manifest["revoked_ticket"] = self.ling.ask("invite", "--ttl", "86400")["id"]

    def wait_alone(self):
        retry_until("hake has the witness's vote", lambda: self.hake.store.status()["witness"] == "alone", 60)
        wait_writable([self.hake.store])

    def answers(self, node, lines):
        return dict(zip(lines, self.ask(*lines, node=node), strict=True))

    def daemon_answers(self, node):
        (history,) = self.ask("cluster config history", node=node)
        versions = [f"cluster config show {one['version']}" for one in history["entries"] if one["has_text"]]
        return self.answers(node, [*self.questions, *versions])

    def stop_ling(self):
        """From here on, ling lacks what hake stores."""
        check_equal(self.cluster.stores)
        self.manifest["ling"] = {"files": self.probe(self.ling, "describe"), "daemon": self.daemon_answers(self.ling)}
        self.manifest["ling"]["version"] = self.ling.status()["version"]
        self.ling.store.stop_cleanly()
        self.ling.stop()
        left([self.hake])
        self.wait_alone()

    def revocations(self):
        self.ask("token revoke a --descendants")
        # hake does not know the ticket, so the command fails.
        self.hake.run("invite", "--revoke", self.manifest["revoked_ticket"], status=1)
        self.put("/erased", "second")
        (erasure,) = commands(self.release, self.hake, "files erase /erased")
        assert json.loads(erasure.out)["pending_on"] == ["ling"]
        self.manifest["erased"] = "first-password-51c7"
        wait_for("the table of releases is written", lambda: any(self.hake.state.glob("versions_*")), 10)

    def flushed_lease(self):
        self.probe(self.hake, "lease", "/leased-flushed")

    def ask_api(self):
        self.manifest["api"] = {}
        with web_service(self.scratch(), self.hake.socket, self.hake.store.socket, self.release.python) as web:
            for request in self.requests:
                name, method, path = request.split()
                reply = web.ask(method, f"/api/v1{path}", self.manifest["tokens"][name])
                role = reply.body.get("role") if path == "/whoami" else None
                self.manifest["api"][f"{name} {method} {path}"] = [reply.status, role]

    def journal(self):
        # This flushes the journal.
        self.probe(self.hake, "describe")
        self.manifest["between_changes"]["/unflushed"] = self.probe(self.hake, "write", "/unflushed")

    def unflushed_lease(self):
        self.probe(self.hake, "lease", "/leased-unflushed")

    def journal_rules(self):
        """A replay by the rules before 0.6 would refuse this record, because the files are full."""
        status = self.hake.store.status()
        self.ask(f"files limits --total {status['bytes']}")
        self.put("/guests/other.run", "0" * 32)
        self.ask(f"files limits --total {status['limits']['total_bytes']}")

    def keep_store(self):
        """Copy hake's store as a crash would leave it. The questions that follow flush the journal."""
        os.kill(self.hake.store.pid, signal.SIGSTOP)
        shutil.copytree(self.hake.store.state, self.kept / "hake/state-files")
        os.kill(self.hake.store.pid, signal.SIGCONT)
        database = (self.kept / "hake/state-files/files.sqlite").read_bytes()
        assert b"flushed" in database
        assert b"unflushed" not in database
        self.manifest["hake"] = {"files": self.probe(self.hake, "describe")}
        self.manifest["answers"] = self.answers(self.hake, self.store_questions)
        shutil.copytree(self.ling.store.state, self.kept / "ling/state-files")

    def keep_daemons(self):
        self.manifest.setdefault("hake", {})["daemon"] = self.daemon_answers(self.hake)
        self.manifest["status"] = self.hake.status()
        self.hake.store.kill()
        for node in self.cluster.nodes:
            node.stop()
            shutil.copytree(node.state, self.kept / node.name / "state", ignore=shutil.ignore_patterns("*.sock"))
            for file in (node.config, node.key):
                shutil.copy(file, self.kept / node.name)

    def keep_witness(self):
        self.manifest["witness"] = json.loads(self.server.ctl("status", "--json"))
        self.server.kill()
        shutil.copytree(self.server.state, self.kept / "witness", ignore=shutil.ignore_patterns("*.sock"))

    def pack(self):
        self.manifest["frozen_at"] = int(time.time())
        (self.kept / "manifest.json").write_text(json.dumps(self.manifest, indent=1))
        (self.kept / "web/web.log").unlink(missing_ok=True)
        archive = ARCHIVES / f"{self.manifest['status']['version']}-{self.release.commit[:7]}.tar.xz"
        others = sorted(set(os.listdir(self.kept)) - {"manifest.json"})
        # The journals are mostly zeros.
        for journal in self.kept.glob("*/state-files/*"):
            if journal.is_file():
                subprocess.run(["fallocate", "--dig-holes", journal], check=True)
        tar = ["tar", "--create", "--sparse", "--use-compress-program=xz -9e", f"--file={archive}"]
        subprocess.run([*tar, "manifest.json", *others], cwd=self.kept, check=True)
        print(archive)

    STEPS = (
        configuration,
        files,
        tokens,
        oncall_token,
        descendants,
        services,
        services_file,
        payloads,
        define_guests,
        stop_runners,
        export_services,
        save_guests,
        firewall,
        web_authority,
        secrets,
        quotas,
        files_backup,
        cluster_backup,
        ticket,
        ticket_to_revoke,
        witness,
        agents,
        stop_ling,
        revocations,
        flushed_lease,
        ask_api,
        journal,
        unflushed_lease,
        journal_rules,
        keep_store,
        keep_daemons,
        keep_witness,
        pack,
    )


def pause_guest(path):
    with socket.socket(socket.AF_UNIX) as monitor, monitor.makefile("rb") as replies:
        monitor.connect(str(path))
        replies.readline()
        monitor.sendall(b'{"execute": "stop"}\n')
        assert "return" in json.loads(replies.readline())


def main():
    release = install_released(PREVIOUS_RELEASE, plain=True)
    others = [one for one in ARCHIVES.glob("*.tar.xz") if release.commit[:7] not in one.name]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as opened:
        freezer = Freezer(release, Path(directory), FIRST_PORT + BLOCK * len(others), opened)
        for step in Freezer.STEPS:
            step(freezer)


if __name__ == "__main__":
    main()
