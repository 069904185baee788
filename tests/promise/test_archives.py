"""Every release's stored data opens whole: the present programs repeat what that release's own ones have reported.

Each archive is opened once. Every program first starts alone, so that none can make up for lost data by asking
another. Then the cluster forms, and is restarted. archives/README.md says what the archives hold.
"""

import json
from contextlib import ExitStack
from datetime import datetime
from hashlib import sha256
from types import SimpleNamespace

import pytest
from frozen import (
    WEB_PORT_OFFSET,
    WITNESS_ADDRESS,
    WITNESS_PORT_OFFSET,
    archives_with,
    ask,
    browse,
    commands,
    manifest_of,
    name_of,
    unpacked,
    web_console,
)
from hosts import CONSENT, PROC_DRBD, host_with_agents, host_with_state
from runners import Site

from kept_answers import Kept
from managed import agreed, check_equal, stop_all
from probes.stored_files import entries, older_versions
from totemd.client import Refused, open_files
from totemd.client._files import files_at
from totemd.releases import CURRENT, release_of
from totemd_lab.loopback import LoopbackCluster, Witness, retry_until, wait_for_state
from totemd_lab.places import run
from totemd_lab.released import PRESENT
from totemd_lab.waiting import wait_for
from web_service import web_service

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

KEPT = Kept(free=("reason", "no_takeover", "problem", "obstacle", "evidence", "file"), growing=("events", "warnings"))
"""Texts for people and local paths may differ, and the history grows."""
KEPT_OF = {"files locks": Kept(free=("nodeid",))}
"""A lock outlasts the store through which it was taken, but then has no node."""


class Opened:
    """An archive's cluster, run by the present programs. `found` has the differences from the manifest, by stage."""

    def __init__(self, manifest, directory, scratch, running):
        self.manifest, self.directory, self.scratch = manifest, directory, scratch
        self.cluster = running.enter_context(LoopbackCluster(directory, port=manifest["port"]))
        self.hake, self.ling = self.cluster.add("hake", 1), self.cluster.add("ling", 2)
        self.has_files = "files" in manifest["hake"]
        self.found = {}
        if "witness" in manifest:
            port = manifest["port"] + WITNESS_PORT_OFFSET
            witness = running.enter_context(Witness(directory, address=WITNESS_ADDRESS, port=port))
            status = json.loads(witness.ctl("status", "--json"))
            kept = Kept(free=("version",), optional=("connected_from",))
            self.found["witness alone"] = kept.missing(manifest["witness"], status)
        self.start_alone()
        self.form_cluster()
        self.found["cluster"] = self.compare_cluster()
        self.restart()
        self.found["restarted"] = self.compare_cluster()

    def start_alone(self):
        for node in self.cluster.nodes if self.has_files else ():
            node.store.start()
            retry_until(f"the store answers: see {node.store.log}", node.store.status, 30)
            self.found[f"store of {node.name} alone"] = compare_files(self.manifest[node.name]["files"], node)
        self.had_erased_data = self.has_erased_data()
        self.ling.start()
        wait_for(f"ling answers: see {self.ling.log}", self.ling.status, 30)
        self.found["daemon of ling alone"] = compare_answers(self.manifest["ling"]["daemon"], self.ling)
        if "witness" in self.manifest:
            wait_for_state("stale", self.ling.socket)
        self.ling_alone = self.ling.status()

    def form_cluster(self):
        self.hake.start()
        self.cluster.wait_quorate()
        if self.has_files:
            check_equal(self.cluster.stores)
        # Migrations wait for this.
        wait_for("all nodes have committed the present version", self.is_upgraded, 30)

    def is_upgraded(self):
        return all(node.status()["cluster_version"]["committed"] == str(CURRENT) for node in self.cluster.nodes)

    def restart(self):
        stop_all(self.cluster)
        for node in self.cluster.nodes:
            node.start()
            if self.has_files:
                node.store.start()
        self.cluster.wait_quorate()
        if self.has_files:
            check_equal(self.cluster.stores)

    def compare_cluster(self):
        stored = self.manifest["hake"]
        found = compare_answers(stored["daemon"] | self.manifest.get("answers", {}), self.hake)
        if self.has_files:
            found += compare_files(stored["files"], self.hake)
            found += compare_files({"entries": stored["files"]["entries"], "older": {}}, self.ling)
        if "api" in self.manifest:
            found += compare_answers({"token list": stored["daemon"]["token list"]}, self.ling)
            found += Kept().missing(self.manifest["api"], self.ask_api(), "api")
        return found

    def ask_api(self):
        replies = {}
        with web_service(self.scratch.mktemp("w"), self.ling.socket, self.ling.store.socket) as web:
            for request in self.manifest["api"]:
                name, method, path = request.split()
                # Only hake has all older versions, but a secret is refused before it is looked for.
                reply = web.ask(method, f"/api/v1{path}", self.manifest["tokens"][name])
                replies[request] = [reply.status, reply.body.get("role") if path == "/whoami" else None]
        return replies

    def has_erased_data(self):
        erased = self.manifest.get("erased", "").encode()
        return bool(erased) and any(erased in file.read_bytes() for file in self.directory.glob("*/state-files/*"))

    def ask(self, *lines):
        return ask(PRESENT, self.hake, *lines)


def compare_answers(stored, node):
    now = dict(zip(stored, ask(PRESENT, node, *stored), strict=True))
    return [f"{line}: {lost}" for line in stored for lost in KEPT_OF.get(line, KEPT).missing(stored[line], now[line])]


def compare_files(stored, node):
    # This also reads a store without a daemon.
    with files_at(node.store.socket, "test") as files:
        now = {"entries": entries(files), "older": {path: older_versions(files, path) for path in stored["older"]}}
    added = [f"{path}: is new" for path in now["entries"].keys() - stored["entries"].keys()]
    return [f"{node.name}: {one}" for one in (*Kept().missing(stored, now), *added)]


@pytest.fixture(scope="module")
def open_archive(clock, tmp_path_factory):
    """Keep one archive open at a time."""
    with ExitStack() as running:
        opened = {}

        def open_archive(archive):
            if archive not in opened:
                running.close()
                opened.clear()
                opened[archive] = None
                directory = tmp_path_factory.mktemp("a")
                manifest = running.enter_context(unpacked(archive, directory, clock))
                opened[archive] = Opened(manifest, directory, tmp_path_factory, running)
            assert opened[archive], "the archive has failed to open in an earlier test"
            return opened[archive]

        yield open_archive


def all_data_is_there(opened):
    differences = [f"{stage}: {one}" for stage, found in opened.found.items() for one in found]
    assert not differences, "\n".join(differences)
    assert not opened.ling_alone["quorate"]
    assert opened.hake.status()["ring"]["seq"] > opened.manifest["status"]["ring"]["seq"]
    assert not any(node.logged("Traceback") for node in opened.cluster.nodes)


def an_erasure_reaches_the_absent_node(opened):
    assert opened.had_erased_data
    wait_for("ling has erased", lambda: not opened.has_erased_data(), 20)


def the_release_of_an_absent_node_is_remembered(opened):
    programs = opened.ling_alone["cluster_version"]["programs"]
    release = release_of(opened.manifest["status"]["version"])
    assert [(one["name"], one["version"]) for one in programs if not one["is_present"]] == [("hake", str(release))]


def a_revocation_reaches_the_issuer_of_a_ticket(opened):
    def states():
        tickets = opened.ling.ask("invite", "--list")["tickets"]
        unused = [one for one in tickets if one["state"] != "used"]
        return {one["id"] == opened.manifest["revoked_ticket"]: one["state"] for one in unused}

    wait_for("one ticket is revoked", lambda: states() == {True: "revoked", False: "open"}, 10)


def tokens_remember_their_creators(opened):
    def valid():
        with opened.hake.client() as daemon:
            return {token.name for token in daemon.token_list() if token.state == "valid"}

    before = valid()
    opened.ask("token revoke b --descendants")
    assert before - valid() == {"b", "b-child"}


def files_are_restored_to_an_earlier_time(opened):
    for top, time_s in opened.manifest["between_changes"].items():
        moment = datetime.fromtimestamp(time_s).isoformat()
        (ended,) = commands(PRESENT, opened.hake, f"files restore --at {moment} {top}")
        # The second release kept older versions, but no record of the changes.
        reasons = {one["reason"] for one in json.loads(ended.out)["incomplete"]}
        assert reasons <= ({"unrecorded"} if opened.manifest["status"]["version"] == "0.1.0" else set()), ended
        with open_files(opened.hake.store.socket) as files:
            hosts = files.get(f"{top}/hosts")
            assert (hosts.data, hosts.mode, files.get(f"{top}/removed").data) == (b"first", 0o640, b"removed")


def a_quota_holds(opened):
    path, size = opened.manifest["quota"]["path"], opened.manifest["quota"]["bytes"]
    with open_files(opened.ling.store.socket) as files, pytest.raises(Refused, match="quota"):
        files.put(f"{path}/large", bytes(size + 1))


def browsers_that_trust_the_authority_go_on_working(opened):
    enabled, session = opened.manifest["web"]["enabled"], opened.manifest["web"]["session"]
    site = opened.manifest["port"] + WEB_PORT_OFFSET, enabled["certificate"]
    # Without a store, hake has only the certificate that it saved. ling must have one signed.
    with web_console(opened.directory / "web", stopped(opened.hake), *site):
        pass
    with web_console(opened.scratch.mktemp("w"), opened.ling, *site):
        assert [browse(opened.ling, *site, "/api/v1/whoami", secret)[0] for secret in (session, "x")] == [200, 401]
    (again,) = opened.ask("web enable --timeout=0")
    assert (again["changed"], again["authority"]) == (False, "kept")
    assert (again["fingerprint"], again["links"]) == (enabled["fingerprint"], enabled["links"])


def stopped(node):
    """Return the node as it looks while its daemon and store are down."""
    nothing = node.directory / "none.sock"
    return SimpleNamespace(name=node.name, address=node.address, socket=nothing, store=SimpleNamespace(socket=nothing))


def agents_and_fence_devices_get_their_passwords(opened):
    with host_with_agents(opened.scratch.mktemp("h"), PRESENT) as host:
        agents = opened.manifest["agents"]
        assert {name: host.start_agent(opened.ling, name) for name in agents} == agents
        assert "did not see who" in host.run(opened.ling, "totemd-services ocf start unapproved", status=1).stderr
        assert "hake is on" in host.ask(opened.ling, "fence test hake")["summary"]


def differing_disks_are_not_reconnected(opened):
    with host_with_agents(opened.scratch.mktemp("h"), PRESENT) as host:
        # This finds the resource's devices.
        host.fence_peer(opened.ling, "Primary", status=1)
        found = host.poll_differences(opened.ling, PROC_DRBD.format(role="Secondary"))
    assert found == [opened.manifest["disk_warnings"], False]
    assert found[0]


def an_outdated_disk_is_barred(opened):
    with host_with_agents(opened.scratch.mktemp("h"), PRESENT) as host:
        assert "only the disk of hake is current" in host.fence_peer(opened.ling, "Primary", status=1)
        # Without the record, no Secondary may be promoted alone.
        host.fence_peer(opened.hake, "Secondary", CONSENT)


def guests_resume(opened):
    with host_with_state(opened.directory / "var-lib", PRESENT) as host:
        assert "vm has resumed" in host.guest_unit(opened.hake, "start", "vm")
        assert sha256(host.guest_memory("vm")).hexdigest() == opened.manifest["guests"]["vm"]
        if "paused" in opened.manifest["guests"]:
            assert "is still paused" in host.guest_unit(opened.hake, "start", "paused")
            assert not host.path("/run/paused/memory").exists()


def the_ruleset_stays_in_force(opened):
    stored = opened.manifest["firewall"]
    assert any("policy drop" in line for line in stored["table"])
    with host_with_state(opened.directory / "var-lib", PRESENT) as host:
        # Without daemon and store there are only the host's copies of the ruleset and of the cluster's ports.
        assert set(host.firewall_table(stopped(opened.hake))) >= set(stored["table"])
        assert Kept().missing(stored["status"], host.ask(opened.hake, "firewall status")) == []
        run(host.namespace, ["rm", "-r", "/var/lib/totemd-firewall", "/run/totemd-firewall"])
        assert set(host.firewall_table(opened.hake)) >= set(stored["table"])


def services_start_again(opened):
    listed = opened.manifest["answers"]["service list"]["services"]
    tokens = {one["name"]: one["token"] for one in listed if one["node"]}
    assert "db" in tokens
    site = Site(opened.cluster, opened.scratch.mktemp("r"))
    try:
        site.start_runners(PRESENT, range(2))
        opened.ask("service maintenance off")
        wait_for("the owner starts them again", lambda: all(site.starts(name) == ["hake"] for name in tokens), 60)
        assert site.starts("idle") == []
        for name in opened.manifest.get("services_files", ()):
            (applied,) = opened.ask(f"service apply {opened.directory / name}")
            assert (applied["changed"], applied["differences"]) == (False, [])
        *_, now = opened.ask("node undrain ling", "service move db ling", "service list")
        assert site.starts("db") == ["hake", "ling"]
        assert next(one["token"] for one in now["services"] if one["name"] == "db") > tokens["db"]
    finally:
        site.close()


def a_ticket_admits_a_node(opened):
    if "witness" in opened.manifest:
        opened.hake.run("witness", "remove")
    tope = opened.cluster.add("tope", 3)
    tope.join(opened.manifest["ticket"])
    agreed(opened.cluster.nodes)


CHECKS = (
    ("hake", all_data_is_there),
    ("erased", an_erasure_reaches_the_absent_node),
    ("revoked_ticket", the_release_of_an_absent_node_is_remembered),
    ("revoked_ticket", a_revocation_reaches_the_issuer_of_a_ticket),
    ("revoked_ticket", tokens_remember_their_creators),
    ("between_changes", files_are_restored_to_an_earlier_time),
    ("quota", a_quota_holds),
    ("web", browsers_that_trust_the_authority_go_on_working),
    ("agents", agents_and_fence_devices_get_their_passwords, pytest.mark.root),
    ("disk_warnings", differing_disks_are_not_reconnected, pytest.mark.root),
    ("agents", an_outdated_disk_is_barred, pytest.mark.root),
    ("guests", guests_resume, pytest.mark.root),
    ("firewall", the_ruleset_stays_in_force, pytest.mark.root),
    ("witness", services_start_again),
    ("ticket", a_ticket_admits_a_node),
)
"""In their order: the key that a manifest needs, the check, and its markers."""


def tier_of(archive):
    """Every change opens the oldest and the newest archive. All of them would take a fifth of the gate's time."""
    oldest, *_, newest = archives_with("hake")
    return [pytest.mark.gate] if archive in (oldest, newest) else []


@pytest.mark.parametrize(
    ("archive", "check"),
    [
        pytest.param(archive, check, id=f"{name_of(archive)}-{check.__name__}", marks=marks + tier_of(archive))
        for archive in archives_with("hake")
        for key, check, *marks in CHECKS
        if key in manifest_of(archive)
    ],
)
def test_an_archive_opens(open_archive, archive, check):
    check(open_archive(archive))
