"""The remedy for a file that keeps a daemon from starting depends on the cluster."""

import os
import re
import subprocess

import pytest

from totemd.cli import ctl
from totemd.daemon.managed.configuration_files import committed_change
from totemd.diagnosis.host_files import access_fault
from totemd.diagnosis.startup import HostFiles, cannot_start, start_fault
from totemd.host.start_error import clear_start_error, note_start_error
from totemd.managed.change import Change
from totemd.managed.editing.nodelist import ListedNode, add_node, new_cluster
from totemd.managed.identity import new_identity
from totemd.services.changes.ledger import Ledger


def host_files(path, nodes):
    identities = [new_identity(os.urandom) for _ in range(nodes)]
    first, *others = (
        ListedNode(number, f"n{number}", f"127.9.8.{number}", each.uuid, each.public_key)
        for number, each in enumerate(identities, 1)
    )
    text = new_cluster(name="sea", cluster_id=os.urandom(16), node=first, transport="udpu")
    for node in others:
        text = add_node(text, node)
    (path / "changes").mkdir()
    (path / "conf").write_text(text)
    (path / "identity").write_bytes(identities[0].to_bytes())
    (path / "key").write_bytes(os.urandom(32))
    return HostFiles(str(path / "conf"), path, str(path / "key"), "n1")


def test_the_daemons_remedy_is_used_only_for_the_same_fault(tmp_path):
    host = host_files(tmp_path, 3)
    (tmp_path / "key").write_bytes(b"")
    fault = start_fault(host)
    for identity, remedy in ((fault.identity, "the daemon's remedy"), ("file.key:/other", fault.remedy)):
        note_start_error(tmp_path, "any words", "the daemon's remedy", identity)
        assert cannot_start(str(tmp_path / "socket"), host.config, tmp_path, str(host.key), "n1").remedy == remedy


def commands(remedy):
    return re.findall(r"`([^`]+)`", remedy)


@pytest.mark.parametrize("name", ["identity", "key"])
@pytest.mark.parametrize("nodes", range(2, 6))
def test_a_member_rejoins_in_a_way_that_the_others_can_allow(tmp_path, name, nodes):
    host = host_files(tmp_path, nodes)
    assert start_fault(host) is None
    (tmp_path / name).write_bytes(b"")
    fault = start_fault(host)
    assert str(tmp_path / name) in fault.sentence
    assert "keygen" not in fault.sentence + fault.remedy
    # The other one of two nodes has no quorum.
    assert commands(fault.remedy)[1] == f"totemctl cluster {'recover' if nodes == 2 else 'invite --replace n1'}"


def test_the_only_node_generates_a_key(tmp_path):
    host = host_files(tmp_path, 1)
    (tmp_path / "key").write_bytes(b"")
    remove, generate = commands(start_fault(host).remedy)[0].split(" && ")
    subprocess.run(remove, shell=True, check=True)
    assert ctl.main(generate.split()[1:]) == 0
    assert start_fault(host) is None


def test_a_damaged_address_file_is_moved_away(tmp_path):
    host = host_files(tmp_path, 3)
    (tmp_path / "address-2-0").touch()
    subprocess.run(commands(start_fault(host).remedy)[0], shell=True, check=True)
    assert start_fault(host) is None


@pytest.mark.parametrize("content", [None, b"", b"junk"])
def test_the_committed_version_has_a_second_copy(tmp_path, content):
    """[CHG-2]"""
    host = host_files(tmp_path, 3)
    change = Change(os.urandom(16), "edit", 3, 4, (tmp_path / "conf").read_text())
    (host.changes / "state").write_bytes(Ledger(change).encode())
    if content is not None:
        (host.changes / "committed").write_bytes(content)
    assert committed_change(tmp_path) == change
    assert start_fault(host) is None


@pytest.mark.parametrize(("name", "mode"), [("", 0o500), ("file", 0o200)])
def test_permissions_are_judged_for_the_owner(tmp_path, name, mode):
    (tmp_path / "file").touch()
    if os.geteuid() == 0:
        os.chown(tmp_path / name, 65534, 65534)
    (tmp_path / name).chmod(mode)
    fault = access_fault(tmp_path)
    assert fault.sentence == f"{tmp_path / name} has mode {mode:04o}"
    subprocess.run(fault.advice(None).command, shell=True, check=True)
    assert access_fault(tmp_path) is None


@pytest.mark.parametrize("command", ["why", "health"])
def test_any_other_start_error_is_reported_until_a_start_succeeds(tmp_path, capsys, command):
    host = host_files(tmp_path, 1)
    files = ["--config", host.config + "-none", "--state-dir", str(tmp_path)] if command == "why" else []
    words = ["--socket", str(tmp_path / "totemd.sock"), command, *files]
    note_start_error(tmp_path, "the port is in use", "")
    ctl.main(words)
    assert "cannot start: the port is in use" in capsys.readouterr().out
    clear_start_error(tmp_path)
    ctl.main(words)
    assert "port" not in capsys.readouterr().out.replace(str(tmp_path), "")


def test_only_a_host_that_never_was_a_node_is_told_to_create_a_cluster(tmp_path, capsys):
    for is_fresh in (True, False):
        ctl.main(["--socket", f"{tmp_path}/s", "why", "--config", f"{tmp_path}/conf", "--state-dir", str(tmp_path)])
        assert ("To do: run `totemctl cluster create" in capsys.readouterr().out) == is_fresh
        (tmp_path / "ringid_1").touch()
