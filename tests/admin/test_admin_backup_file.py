"""A backup is read back exactly, and `totemctl cluster restore` changes nothing unless it is intact."""

import gzip
import hashlib
import io
import os
import socket
import tarfile
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.admin.disasters import old_hosts
from totemd.admin.disasters.backup_file import Manifest, SavedNode, open_backup, write_backup
from totemd.admin.errors import CommandError
from totemd.cli.ctl import main
from totemd.client import FileEntry
from totemd.daemon.managed.node_files import store_identity
from totemd.files.core.tree import Limits
from totemd.managed.identity import new_identity
from totemd.record import replace
from totemd_lab.network.reservations import reserve_network

CONFIGURATION = "totem {\n version: 2\n cluster_name: sea\n transport: udpu\n}\n"
MANIFEST = Manifest(
    "sea", "hake", time.time_ns(), "", CONFIGURATION, 7, (SavedNode(1, "hake"),), 5405, "", "", 9, Limits()
)


def entry(path, kind="file", data=None, to=None):
    return FileEntry(path, kind, 1, len(data or to or ""), 0o640, "root", "größe", 2**62 + 1, 1, to, data)


ENTRIES = [entry("/", "directory"), entry("/é\n", data=b"\0\xff"), entry("/link", "link", to="é\n")]


def encoded(manifest=MANIFEST, entries=ENTRIES, number=2):
    write_backup(out := io.BytesIO(), manifest, entries, number)
    return out.getvalue()


def with_checksum(data):
    return data + hashlib.sha256(data).digest()


def archive(name):
    with tarfile.open(fileobj=(out := io.BytesIO()), mode="w") as made:
        made.addfile(tarfile.TarInfo(name))
    return out.getvalue()


GOOD = encoded()


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    return tmp_path_factory.mktemp("backup") / "sea.backup"


def restore(host, file, *more):
    places = ["--config", host / "corosync.conf", "--state-dir", host / "state", "--keyfile", host / "key"]
    places += ["--socket", host / "none", "--files-socket", host / "none"]
    return main(["cluster", "restore", *map(str, (file, *places, "--address", "127.0.0.1", *more))])


def test_a_backup_is_read_back(file):
    file.write_bytes(GOOD)
    with open_backup(file) as backup:
        assert backup.manifest == MANIFEST
        assert [(item.names, item.read()) for item in backup.items] == [
            ((), b""),
            (("é\n",), b"\0\xff"),
            (("link",), "é\n".encode()),
        ]
        assert {(item.mode, item.group, item.mtime_ns) for item in backup.items} == {(0o640, "größe", 2**62 + 1)}


@pytest.mark.parametrize("number", [1, 2])
def test_both_formats_keep_the_attribute_secret(file, number):
    data = encoded(entries=[*ENTRIES, replace(entry("/key", data=b"hush"), secret=True)], number=number)
    assert data.startswith(b"totemd cluster backup %d\n" % number)
    assert (b":secret" in data) == (number == 1)
    file.write_bytes(data)
    with open_backup(file) as backup:
        assert [(item.group, item.secret) for item in backup.items] == [("größe", False)] * 3 + [("größe", True)]
        assert backup.items[-1].read() == b"hush"


def test_every_truncation_and_a_flipped_bit_in_every_byte_is_refused(tmp_path):
    number = int.from_bytes(GOOD, "big")
    flipped = [(number ^ 1 << 8 * at + at % 8).to_bytes(len(GOOD), "big") for at in range(len(GOOD))]
    for name, data in enumerate((*(GOOD[:size] for size in range(len(GOOD))), *flipped, GOOD + b"\0", GOOD * 2)):
        (file := tmp_path / str(name)).write_bytes(data)
        with pytest.raises(CommandError), open_backup(file):
            pass


@settings(max_examples=examples(200))
@given(st.integers(0, len(GOOD) - 32), st.integers(0, 8), st.binary(max_size=8))
def test_a_malformed_backup_with_a_valid_checksum_never_crashes_the_reader(file, start, removed, inserted):
    file.write_bytes(with_checksum(GOOD[:start] + inserted + GOOD[start + removed : -32]))
    try:
        with open_backup(file) as backup:
            assert all(len(item.read()) == item.size for item in backup.items)
    except CommandError:
        pass


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "is not a backup"),
        (archive("private"), "totemctl files import"),
        (gzip.compress(GOOD), "unpack it"),
        (with_checksum(GOOD[:-32].replace(b"backup 2", b"backup 3")), "written by a newer release"),
        (GOOD[:-1], "truncated or damaged"),
        (encoded(replace(MANIFEST, api_tokens="00")), "invalid API tokens"),
        (encoded(replace(MANIFEST, configuration="totem {")), "configuration is unusable"),
        (encoded(replace(MANIFEST, time_ns=time.time_ns() + 10**15)), "--tokens-above"),
        (encoded(entries=[*ENTRIES, entry("/../x", data=b"")]), "some entries are invalid"),
        (encoded(entries=[*ENTRIES, entry("/a/b", data=b"")]), "lacks a directory"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_refused_restore_changes_nothing(file, tmp_path, capsys, data, message):
    file.write_bytes(data)
    assert restore(tmp_path, file) == 1
    assert message in capsys.readouterr().err
    is_fault_of_host = message == "--tokens-above"
    assert restore(tmp_path, file, "--check") == (0 if is_fault_of_host else 1)
    assert message in "".join(capsys.readouterr())
    assert not list(tmp_path.iterdir())


def test_only_the_same_backup_continues_a_restore(file, tmp_path, capsys):
    file.write_bytes(GOOD)
    assert restore(tmp_path, file, "--node-name", "hake") == 3
    written = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    assert restore(tmp_path, file, "--timeout", "0.1") == 1
    assert "the restore is not complete" in capsys.readouterr().err
    file.write_bytes(encoded(replace(MANIFEST, config_version=8)))
    assert restore(tmp_path, file) == 1
    assert "already a node" in capsys.readouterr().err
    assert written == {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}


def test_an_abandoned_restore_does_not_overwrite_a_later_cluster(file, tmp_path, capsys):
    file.write_bytes(GOOD)
    assert restore(tmp_path, file, "--node-name", "hake") == 3
    store_identity(tmp_path / "state", new_identity(os.urandom))
    assert restore(tmp_path, file) == 1
    assert "already a node" in capsys.readouterr().err


def test_a_host_answers_only_while_something_listens_at_the_rings_port(monkeypatch):
    monkeypatch.setattr(old_hosts, "PERIOD_S", 0.01)
    node, idle = (f"{network}.{number}" for network in [reserve_network()] for number in (1, 2))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as daemon:
        daemon.bind((node, 0))
        assert old_hosts.probe([node, idle], daemon.getsockname()[1]) == old_hosts.Answers({node}, {idle})
