"""Backup, restore, import and recovery on real daemons and file stores on loopback."""

import os
import shutil
import subprocess
import time
from contextlib import ExitStack, suppress

import pytest

from totemd.client import CannotConnect, Refused, open_files
from totemd.client import files as file_requests
from totemd.client.blocking import connect
from totemd.documents import decode, encode
from totemd.files.reserved import QUOTAS
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, ROOT
from totemd.ha.storage.drbd.core import RESTORED, Record
from totemd.ha.storage.drbd.ledger import DIRECTORY
from totemd.record import replace
from totemd_lab.loopback import settled, ticket, wait_writable
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


class Site:
    def __init__(self, lab, opened):
        self.lab, self.opened = lab, opened

    def files(self, host):
        wait_writable([host.store], 60)
        return self.opened.enter_context(open_files(host.store.socket))

    def create(self, *names):
        hosts = self.lab.form(*names)
        for host in hosts:
            host.store.start()
        return hosts

    def power_off(self, host):
        host.store.kill()
        host.kill()


def store_option(host):
    return "--files-socket", str(host.store.socket)


def tree_of(files):
    return {one.path: (one.kind, one.mode, one.owner, one.mtime_ns, one.to, one.data) for one in files.copy()}


@pytest.fixture
def site(lab):
    with ExitStack() as opened:
        yield Site(lab, opened)


def test_a_killed_restore_is_completed_by_the_same_command(site, tmp_path):
    (hake,) = site.create("hake")
    files, backup = site.files(hake), str(tmp_path / "sea.backup")
    files.set_limits(entries=5000)
    files.make_directory("/private", may_exist=True)
    files.put("/private/key", b"secret", mode=0o600)
    files.make_link("/link", "0")
    files.set_rights("/", mode=0o711)
    for number in range(40):
        last_version = files.put(f"/{number}", os.urandom(500_000), mode=0o604)
    tree = tree_of(files)
    hake.run("backup", backup, *store_option(hake))
    files.call(file_requests.continue_above())
    with files.lock("late") as late:
        old_token = late.token
    site.power_off(hake)
    # A recovery numbers its tokens by the clock.
    time.sleep(1)

    new = site.lab.add("new", 5)
    restore = "restore", backup, "--node-name", "new", "--address", new.address, *new.files, *store_option(new)
    assert "Start both daemons" in new.run(*restore, status=3)
    new.start()
    new.store.start()
    files = site.files(new)

    with files.lock("early") as early:
        assert early.token > old_token

    def has_begun():
        with suppress(Refused):
            return files.stat("/0")

    with subprocess.Popen(new.command("cluster", *restore)) as killed:
        wait_for("the upload has begun", has_begun, 60)
        killed.kill()
    if (new.state / "restoring").exists():
        assert "This host is new (id 2)." in new.run(*restore)
    assert tree_of(files) == tree
    assert files.stat("/0").version > last_version
    assert files.status()["limits"]["entries"] == 5000
    assert "already a node" in new.run(*restore, status=1)


@pytest.mark.parametrize("options", [(), ("--with-tokens",)])
def test_old_data_revives_no_credential_unless_asked(site, tmp_path, options):
    (hake,) = site.create("hake")
    site.files(hake)
    backup = str(tmp_path / "sea.backup")
    hake.ctl("token", "create", "leaked")
    ticket(hake)
    hake.run("backup", backup, *store_option(hake))
    old_disk = shutil.copytree(hake.state, tmp_path / "old", ignore=shutil.ignore_patterns("*.sock", "files*"))
    hake.ctl("token", "revoke", "leaked")
    hake.run("invite", "--revoke", "all")

    def valid(host):
        tokens = [token["name"] for token in host.json("token", "list")["tokens"] if token["state"] == "valid"]
        return tokens, [one["state"] for one in host.ask("invite", "--list")["tickets"]].count("open")

    site.power_off(hake)
    # If the cluster version was committed after the copy, the revocations are in a file that the copy lacks.
    for path in hake.state.iterdir():
        if path.is_file() and not path.name.startswith("files"):
            path.unlink()
    shutil.copytree(old_disk, hake.state, dirs_exist_ok=True)
    hake.start()
    hake.store.start()
    site.files(hake)
    assert "--yes" in hake.run("recover", *options, *store_option(hake))
    assert valid(hake) == (["leaked"], 1)
    assert ("leaked" in hake.run("recover", "--yes", *options, *store_option(hake))) != bool(options)
    assert valid(hake) == ((["leaked"], 1) if options else ([], 0))
    site.power_off(hake)

    new = site.lab.add("new", 5)
    restore = (
        "restore",
        backup,
        *options,
        "--node-name",
        "new",
        "--address",
        new.address,
        *new.files,
        *store_option(new),
    )
    new.run(*restore, status=3)
    new.start()
    new.store.start()
    assert ("leaked (viewer)" in new.run(*restore)) != bool(options)
    assert valid(new) == (["leaked"] if options else [], 0)


def test_import_reserves_an_id_for_a_host_that_has_not_joined_yet(site, tmp_path, monkeypatch):
    hake, ling = site.create("hake", "ling")
    files, backup = site.files(hake), str(tmp_path / "sea.backup")
    files.make_directory(ROOT)
    files.make_directory(DEFINITIONS)
    files.put(f"{DEFINITIONS}/web", encode(Definition(Resources(("web.service",)), prefer=(1, 2))))
    ling.run("backup", backup, *store_option(ling))
    site.power_off(hake)
    site.power_off(ling)

    first, stranger, late = (site.lab.add(name, number) for number, name in enumerate(("a", "b", "c"), 5))
    first.name, late.name = "ling", "hake"
    site.lab.create(first)
    monkeypatch.setenv("TOTEMD_SOCKET", str(first.socket))
    first.store.start()
    files = site.files(first)
    subprocess.run(
        [first.python, "-m", "totemd.cli.ctl", "files", "--socket", first.store.socket, "import", backup], check=True
    )
    stranger.join(ticket(first))
    late.join(ticket(first))
    names = {member["nodeid"]: member["name"] for member in first.members()}
    assert [names[one] for one in decode(Definition, files.get(f"{DEFINITIONS}/web").data).prefer] == ["hake", "ling"]


def test_recovery_overcomes_wait_for_all_and_a_fixed_number_of_expected_votes(site):
    hake, ling, tope = site.create("hake", "ling", "tope")
    site.files(hake).put("/before", b"x")
    with connect(hake.socket) as daemon:
        text = daemon.config_show().text.replace("quorum {", "quorum {\n    expected_votes: 3\n    wait_for_all: 1")
        assert daemon.config_propose(text).accepted
    settled([hake, ling, tope])
    for host in (ling, tope, hake):
        site.power_off(host)
    hake.start()
    hake.store.start()
    wait_for("hake has started", lambda: "any writes" in hake.run("recover", *store_option(hake), status=None), 30)
    assert "its host is up" in hake.run(
        "recover", "--yes", "--powered-off", "--tokens-above", str(2**52), *store_option(hake)
    )
    settled([hake])
    assert hake.status()["forced"] is None
    assert site.files(hake).get("/before").data == b"x"
    assert site.files(hake).put("/after", b"x") > 2**52


@pytest.mark.parametrize("names", [("hake", "tope"), ("hake", "ling", "tope")], ids=["forced", "majority"])
def test_empty_stores_give_up_the_only_replica_only_in_a_recovery(site, names):
    *survivors, tope = site.create(*names)
    hake = survivors[0]
    old_version = site.files(tope).put("/before", b"x")
    site.power_off(tope)
    for host in survivors:
        host.store.stop()
        shutil.rmtree(host.store.state)
    wait_for("tope is absent", lambda: len(hake.status()["members"]) == len(survivors), 30)
    if len(survivors) == 1:
        hake.run("expected", "1", "--yes")
    for host in survivors:
        host.store.start()

    def are_empty():
        with suppress(CannotConnect, OSError):
            return all(host.store.status()["reason"] == "no_store" for host in survivors)

    wait_for("the stores have found no files", are_empty, 30)
    refusal = hake.run_node("remove", "tope", status=1)
    assert "tope may have the only one" in refusal
    wait_for("the stores are still empty", are_empty, 30)

    advice = *refusal.partition("run: totemctl cluster ")[2].partition(".")[0].split(), *store_option(hake)
    wait_for("the preview names the loss", lambda: "all shared files" in hake.run(*advice, status=None), 30)
    assert ("unless another survivor" in hake.run(*advice, status=None)) == (len(survivors) > 1)
    assert "creating empty shared files" in hake.run(*advice, "--yes", "--powered-off")
    settled(survivors)
    assert hake.status()["forced"] is None
    for host in survivors:
        files = site.files(host)
        assert files.put(f"/{host.name}", b"x") > old_version
        assert "/before" not in tree_of(files)
    wait_for("each survivor has a replica", lambda: len(files.status()["copies"]) == len(survivors), 30)


@pytest.mark.root
def test_a_restore_bars_the_drbd_disks_before_it_defines_their_service(site, tmp_path):
    """[DRBD-12]"""
    (hake,) = site.create("hake")
    files = site.files(hake)
    for directory in (ROOT, DEFINITIONS):
        files.make_directory(directory, may_exist=True)
    files.put(f"{DEFINITIONS}/data", encode(Definition(resources=Resources(units=("ha-drbd@r0.service",)))))
    backup = str(tmp_path / "sea.backup")
    hake.run("backup", backup, *store_option(hake))
    site.power_off(hake)

    new = site.lab.add("new", 5)
    restore = "restore", backup, "--node-name", "new", "--address", new.address, *new.files, *store_option(new)
    new.run(*restore, status=3)
    new.start()
    new.store.start()
    files = site.files(new)
    assert "This host is new (id 2)." in new.run(*restore, status=3)
    stored = files.get(f"{DIRECTORY}/r0")
    assert decode(Record, stored.data) == RESTORED
    assert stored.version < files.stat(f"{DEFINITIONS}/data").version


def test_a_backup_beyond_the_limits_and_a_quota_is_restored(site, tmp_path):
    """[FIL-44], [FIL-45]"""
    (hake,) = site.create("hake")
    files = site.files(hake)
    files.make_directory("/zoo")
    for number in range(3):
        files.put(f"/zoo/{number}", bytes(2**20))
    files.put(QUOTAS, b"1000 0 /zoo\n", mode=0o600)
    status = files.status()
    files.set_limits(total_bytes=status["bytes"], entries=status["entries"])
    for directory in (ROOT, DEFINITIONS):
        files.make_directory(directory)
    # The restore adds a ledger for this disk, so it writes more than the backup has.
    files.put(f"{DEFINITIONS}/data", encode(Definition(resources=Resources(units=("ha-drbd@r0.service",)))))
    tree = tree_of(files)
    backup = str(tmp_path / "sea.backup")
    hake.run("backup", backup, *store_option(hake))
    site.power_off(hake)

    new = site.lab.add("new", 5)
    restore = "restore", backup, "--node-name", "new", "--address", new.address, *new.files, *store_option(new)
    new.run(*restore, status=3)
    new.start()
    new.store.start()
    files = site.files(new)
    new.run(*restore, status=3)
    assert not (new.state / "restoring").exists()
    # The new store gives the definition a revision of its own, for which the nodes must report their guards.
    *metadata, data = tree[f"{DEFINITIONS}/data"]
    saved = decode(Definition, data)
    revision = decode(Definition, files.get(f"{DEFINITIONS}/data").data).revision
    assert revision > saved.revision
    tree[f"{DEFINITIONS}/data"] = (*metadata, encode(replace(saved, revision=revision, guards_since=revision)))
    assert tree.items() <= tree_of(files).items()
    files.set_limits(total_bytes=2**23)
    files.put("/zoo/0", b"")
    with pytest.raises(Refused) as refusal:
        files.put("/zoo/0", b"x")
    assert refusal.value.code == "full"
