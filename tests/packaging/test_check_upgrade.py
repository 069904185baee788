"""The installers' refusal to skip a release, or to go back too late. test_deb.py runs the installers."""

import importlib.util
import socket
import subprocess
from io import BytesIO
from itertools import product

import msgpack
import pytest

from totemd import __version__
from totemd.host.state import DEFAULT_STATE_DIR
from totemd.ids import HASH_ONLY_SUFFIX
from totemd.releases import CURRENT, PREVIOUS
from totemd.services.cluster_version import COMMITTED_FILE
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster, Witness
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.released import PRESENT, PREVIOUS_RELEASE, ROOT, NoHistoryError, install_released
from totemd_lab.requirements import refuse
from totemd_lab.waiting import wait_for

pytestmark = pytest.mark.realtime

_spec = importlib.util.spec_from_file_location("check_upgrade", ROOT / "packaging/check_upgrade.py")
check_upgrade = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(check_upgrade)


@pytest.fixture
def succeeding():
    """The host's commands that succeed."""
    return set()


@pytest.fixture
def install(succeeding, monkeypatch, tmp_path, capsys):
    """Return the check's exit status and output. It reaches neither this host's sockets nor its systemd."""

    def run(*command):
        succeeds = " ".join(command) in succeeding
        return subprocess.CompletedProcess(command, int(not succeeds), "active" if succeeds else "inactive")

    def install(daemon=tmp_path / "d", witness=tmp_path / "w", versions=(__version__, PREVIOUS), installed=""):
        monkeypatch.setenv("TOTEMD_SOCKET", str(daemon))
        monkeypatch.setattr(check_upgrade, "WITNESS_SOCKET", str(witness))
        monkeypatch.setattr(check_upgrade, "COMMITTED_FILE", str(tmp_path / COMMITTED_FILE))
        status = check_upgrade.main(*map(str, versions), installed)
        return status, capsys.readouterr().err

    monkeypatch.setattr(check_upgrade, "_run", run)
    return install


def python_of(commit):
    try:
        return install_released(commit, plain=True).python
    except NoHistoryError as error:
        refuse(str(error))


def versions(steps):
    """Return the release that many steps after this one, and its predecessor."""
    return [CURRENT._replace(minor=CURRENT.minor + step) for step in (steps, steps - 1)]


def test_the_scripts_know_the_previous_release():
    assert subprocess.check_output([ROOT / "packaging/version", "--previous"], text=True) == f"{PREVIOUS}\n"


@pytest.mark.parametrize(
    ("committed", "new", "status"),
    [
        ("0.8\n", "0.7.9", 1),
        ("0.10\n", "0.9.0", 1),
        ("0.8\n", "0.8.0.dev0", 0),
        ("0.9\n", "0.10.0", 0),
        ("\0", "0.7.0", 0),
    ],
)
def test_a_stopped_host_does_not_go_back_to_before_the_cluster_version(install, tmp_path, committed, new, status):
    assert f"{DEFAULT_STATE_DIR}/{COMMITTED_FILE}" == check_upgrade.COMMITTED_FILE
    (tmp_path / COMMITTED_FILE).write_text(committed)
    found, text = install(versions=(new, "0.6"))
    assert (found, "cannot go back" in text) == (status, bool(status))


def test_every_form_of_msgpack_is_decoded():
    values = [None, True, False, 1.5, "größe", 2**64 - 1]
    values += [sign * 2**bits + step for bits in range(63) for sign in (1, -1) for step in (-1, 0)]
    for size in (0, 15, 16, 31, 32, 256, 65536):
        values += ["a" * size, [None] * size, dict.fromkeys(range(size))]
        assert check_upgrade.unpack(BytesIO(msgpack.packb(b"a" * size))) == "a" * size
    assert check_upgrade.unpack(BytesIO(msgpack.packb(values))) == values


def test_a_new_or_stopped_host_takes_any_version(install):
    assert install() == (0, "")
    assert install(installed=f"{PREVIOUS}.0+202701010000") == (0, "")
    status, text = install(installed="0.3.0")
    assert status == 0
    assert f"no other runs a version before {PREVIOUS}" in text


@pytest.mark.parametrize(("part", "unit"), [("daemon", "totemd"), ("witness", "totemd-witness")])
def test_a_program_that_runs_without_answering_is_an_obstacle(install, succeeding, monkeypatch, tmp_path, part, unit):
    monkeypatch.setattr(check_upgrade, "ANSWER_S", 0.01)
    monkeypatch.chdir(tmp_path)
    sockets = {"daemon": "none", "witness": "none", part: "hung"}
    with socket.create_server("hung", family=socket.AF_UNIX):
        status, text = install(**sockets)
    assert status == 1
    assert f"systemctl stop {unit}\n" in text
    assert install(**sockets) == (0, ""), "a socket that a crash has left"
    succeeding.add(f"systemctl is-active {unit}.service")
    assert install(**sockets) == (1, text)
    assert install(**sockets, installed=f"{PREVIOUS}.0") == (1, text)
    assert install(**sockets, installed=__version__) == (0, ""), "a repair, while the unit restarts for ever"
    succeeding.add("systemd-detect-virt --chroot")
    assert install(**sockets) == (0, "")


@pytest.fixture
def beside(install, monkeypatch):
    """Install 0.7.1 beside a daemon of version `own`. The peer None is corosync."""

    def beside(own, peer, programs=()):
        daemons = [
            {"nodeid": nodeid, "name": name, "part": "totemd", "version": version, "is_present": True}
            for nodeid, name, version in ((1, "hake", own), (2, "ling", peer))
            if version
        ]
        status = {"nodeid": 1, "version": own, "cluster_version": {"programs": [*daemons, *programs]}}

        def ask(path, *requests):
            if path == check_upgrade.WITNESS_SOCKET:
                raise FileNotFoundError
            return [{}, {"ok": status}]

        monkeypatch.setattr(check_upgrade, "_ask", ask)
        return install(versions=("0.7.1", "0.6"))

    return beside


@pytest.mark.parametrize(
    ("sealed", "line", "has_store", "status"),
    [
        (None, "crypto_cipher: none", True, 1),
        (None, "# secauth: off", True, 1),
        (f"sha256{HASH_ONLY_SUFFIX}", "", True, 1),
        (None, "secauth: off", True, 0),
        ("aes256", "", True, 0),
        (None, "", False, 0),
    ],
)
def test_an_upgrade_does_not_take_the_store_of_an_unencrypted_ring_away(
    install, succeeding, monkeypatch, tmp_path, sealed, line, has_store, status
):
    def ask(path, *requests):
        if path == check_upgrade.WITNESS_SOCKET:
            raise FileNotFoundError
        return [{}, {"ok": {"nodeid": 1, "version": "0.6.0", "configuration": {"file": file, "sealed": sealed}}}]

    file = tmp_path / "corosync.conf"
    file.write_text(f"totem {{\n\t{line}\n}}\n")
    monkeypatch.setattr(check_upgrade, "_ask", ask)
    if has_store:
        succeeding.add("systemctl is-active totemd-files.service")
    found, text = install(versions=("0.7.0", "0.6"))
    assert (found, "secauth: off" in text) == (status, bool(status))


def test_a_host_changes_its_release_only_beside_neighbouring_ones(beside):
    near = ["0.6.3", "0.7.0", "0.8.0.dev0", "1.0.0"]
    far = ["0.5.9", "0.9.0", "0.70.0", "1.1.0"]
    for own, peer in product(near + far, [*near, *far, None]):
        names_host = own in far
        names_peer = peer in far and own != "0.7.0"
        status, text = beside(own, peer)
        assert status == int(names_host or names_peer), (own, peer)
        assert ("this host's daemon runs" in text) == names_host, (own, peer)
        assert ("totemd on ling runs" in text) == names_peer, (own, peer)


def test_other_programs_are_obstacles_while_they_are_present(beside):
    for nodeid, part, label in ((2, "totemd-files", "totemd-files on ling"), (0, "witness", "the witness")):
        program = {"nodeid": nodeid, "name": "ling", "part": part, "version": "0.5"}
        assert beside("0.6.0", "0.6.0", [program | {"is_present": False}]) == (0, "")
        status, text = beside("0.6.0", "0.6.0", [program | {"is_present": True}])
        assert status == 1
        assert f"{label} runs 0.5" in text


def test_a_refusal_names_both_ways_forward(beside, succeeding):
    succeeding.update(f"systemctl is-active {unit}.service" for unit in ("totemd", "totemd-files", "totemd-services"))
    _, text = beside("0.5.0", "0.5.0")
    steps = [
        "upgrade every host to 0.6 first",
        "totemctl service stop",
        "systemctl stop totemd totemd-files",
        "install 0.7.1 on every host",
        "systemctl start totemd totemd-files",
        "totemctl service start",
    ]
    assert sorted(steps, key=text.index) == steps


@pytest.mark.root
@pytest.mark.corosync
def test_a_member_two_releases_back_is_an_obstacle_but_corosync_is_not(install, tmp_path_factory):
    with NamespaceCluster(tmp_path_factory.mktemp("c"), "TTC", RingSettings()) as lab:
        previous, present, _ = lab.nodes
        previous.python = python_of(PREVIOUS_RELEASE)
        lab.start()
        lab.wait_formed()
        for node, obstacle in ((previous, "this host's daemon runs 0."), (present, "totemd on n1 runs")):
            assert install(node.socket) == (0, "")
            status, text = install(node.socket, versions=versions(1))
            assert (status, text.count(" runs ")) == (1, 1), text
            assert obstacle in text
        previous.stop()
        lab.wait_formed(lab.nodes[1:])
        assert install(present.socket, versions=versions(1)) == (0, "")


@pytest.mark.slow
@pytest.mark.realtime
def test_a_witness_two_releases_back_is_an_obstacle(install, tmp_path_factory):
    with Witness(tmp_path_factory.mktemp("w"), python_of(PREVIOUS_RELEASE)) as witness:
        assert install(witness=witness.state / "witness.sock") == (0, "")
        status, text = install(witness=witness.state / "witness.sock", versions=versions(1))
    assert status == 1
    assert "this host's witness runs 0." in text


@pytest.mark.slow
@pytest.mark.realtime
def test_other_releases_are_installed_over_this_one(install, tmp_path_factory):
    with LoopbackCluster(tmp_path_factory.mktemp("n"), PRESENT.python) as cluster:
        (hake,) = cluster.form("hake")
        assert [install(hake.socket, versions=versions(steps))[0] for steps in range(-2, 3)] == [1, 0, 0, 0, 1]
        assert "Install the release that they run" in install(hake.socket, versions=versions(-2))[1]
        hake.store.python = python_of(PREVIOUS_RELEASE)
        cluster.start_stores()
        wait_for("the refusal", lambda: "totemd-files on hake" in install(hake.socket, versions=versions(1))[1], 5)


def test_make_install_with_an_old_python_says_in_one_line_how_to_get_a_new_one(tmp_path):
    command = ["env", "PYTHON=false", f"PREFIX={tmp_path}", ROOT / "packaging/install"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert list(tmp_path.iterdir()) == []
    assert done.returncode == 1
    (line,) = done.stderr.splitlines()
    assert "uv python install 3.15" in line
