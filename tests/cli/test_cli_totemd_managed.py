"""`totemd` on a managed node: the committed configuration is authoritative, and obstacles are reported."""

import os
from pathlib import Path
from typing import cast

import pytest

from totemd.cli import ctl
from totemd.cli.daemon import main
from totemd.config.model import Configuration
from totemd.daemon.managed.configuration_files import committed_change
from totemd.daemon.managed.invitations import Invitations
from totemd.daemon.managed.join_server import ProposeJoinChange
from totemd.daemon.managed.tasks import Managed
from totemd.host.configuration import read_configuration
from totemd.managed.change import Change
from totemd.managed.editing.nodelist import ListedNode, new_cluster
from totemd.managed.identity import Identity, new_identity
from totemd.managed.text import with_version

pytestmark = pytest.mark.realtime

CLUSTER_ID = bytes(range(16))


class Machine:
    """A node's files."""

    def __init__(self, path: Path) -> None:
        self.config, self.state, self.key = path / "corosync.conf", path / "state", path / "key"
        self.identity: Identity = new_identity(os.urandom)
        self.text = new_cluster(
            name="sea",
            cluster_id=CLUSTER_ID,
            node=ListedNode(1, "hake", "127.9.8.1", self.identity.uuid, self.identity.public_key),
            transport="udpu",
        )
        (self.state / "changes").mkdir(parents=True)
        (self.state / "identity").write_bytes(self.identity.to_bytes())
        self.config.write_text(self.text)
        self.key.write_bytes(os.urandom(32))
        self.key.chmod(0o600)

    def commit(self, text: str, version: int) -> None:
        """Store a configuration version as committed."""
        change = Change(os.urandom(16), "edit", version - 1, version, with_version(text, version))
        (self.state / "changes" / "committed").write_bytes(change.encode())

    def run(self, *words: str) -> int:
        files = ["-c", str(self.config), "--state-dir", str(self.state), "--keyfile", str(self.key)]
        return main([*files, "--run-dir", str(self.state / "run"), *words])


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def test_config_check_warns_if_the_file_differs_from_the_active_version(
    machine: Machine, capsys: pytest.CaptureFixture[str]
) -> None:
    assert machine.run("-t") == 0
    assert capsys.readouterr().err == ""
    machine.commit(machine.text, 4)
    assert machine.run("-t") == 0
    assert capsys.readouterr().err == "", "the version alone is no difference"
    machine.commit(machine.text.replace("udpu", "udpu\n    token: 1234"), 4)
    assert machine.run("-t") == 0
    assert "differs from version 4 of the cluster's configuration" in capsys.readouterr().err


def test_an_unusable_version_is_reported_with_a_remedy(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    machine.commit(machine.text.replace("127.9.8.1", "0.0.0.0"), 4)
    assert machine.run() == 1
    told = capsys.readouterr().err
    assert "is not the address of a single host" in told
    assert "This error is in version 4 of the cluster's configuration" in told
    assert f"move {machine.state / 'changes'} away" in told


def test_a_removed_node_stays_down_and_explains_how_to_rejoin(machine, capsys):
    other = new_identity(os.urandom)
    machine.commit(
        machine.text.replace("127.9.8.1", "192.0.2.1").replace(machine.identity.uuid.hex(), other.uuid.hex()), 4
    )
    # The unit does not restart the daemon after this status.
    assert machine.run() == 255
    told = capsys.readouterr().err
    assert "this host was taken out of the cluster sea" in told
    assert "totemctl cluster join --replace" in told
    assert "stop all daemons" not in told


def test_the_state_of_another_cluster(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    machine.commit(machine.text, 4)
    machine.config.write_text(machine.text.replace(CLUSTER_ID.hex(), bytes(16).hex()[:-1] + "1"))
    assert machine.run() == 1
    assert "this configuration is for a different cluster" in capsys.readouterr().err


def test_a_damaged_record(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    (machine.state / "changes" / "committed").write_bytes(b"?")
    assert machine.run() == 1
    assert "committed is damaged" in capsys.readouterr().err


@pytest.mark.parametrize(("kind", "says"), [("none", "has no identity"), ("other", "state directory differs")])
def test_a_host_without_the_node_identity_is_rejected(
    machine: Machine, capsys: pytest.CaptureFixture[str], kind: str, says: str
) -> None:
    """A copied configuration does not give a host the node's identity. Peers reject a cloned disk."""
    identity = machine.state / "identity"
    if kind == "none":
        identity.unlink()
    else:
        identity.write_bytes(new_identity(os.urandom).to_bytes())
    assert machine.run() == 1
    assert says in capsys.readouterr().err
    assert not (machine.state / "changes" / "committed").exists()


def test_damaged_state_is_reported_with_a_remedy(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    machine.commit(machine.text, 4)
    (machine.state / "changes" / "state").write_bytes(b"junk")
    assert machine.run() == 1
    told = capsys.readouterr().err
    assert f"{machine.state}/changes/state is damaged" in told
    assert f"mv --backup=numbered -T {machine.state}/changes/state " in told


def test_a_damaged_history_is_moved_aside(machine: Machine) -> None:
    machine.commit(machine.text, 4)
    history = machine.state / "changes" / "history"
    history.write_bytes(b"junk")
    committed = committed_change(machine.state)
    assert committed is not None

    def parse(text: str) -> Configuration:
        return read_configuration(str(machine.config), "1", ("127.9.8.1",), str(machine.key), text)

    managed = Managed(file=machine.config, state_dir=machine.state, committed=committed, parse=parse)
    assert "history" not in managed.open(parse(machine.text))
    assert history.with_name("history.damaged~").read_bytes() == b"junk"
    assert "history" not in managed.open(parse(machine.text)), "and again"


@pytest.mark.parametrize("content", [b"?", b"x" * (256 * 1024 + 1), None])
def test_unreadable_tickets_are_invalidated(tmp_path: Path, content: bytes | None) -> None:
    file = tmp_path / "tickets"
    if content is None:
        file.mkdir()
    else:
        file.write_bytes(content)
    logged: list[str] = []
    invitations = Invitations(
        tmp_path,
        where=lambda: ("127.0.0.1", 5406),
        new_sponsor=lambda tickets, fingerprint: pytest.fail("nobody came"),
        carry=cast("ProposeJoinChange", None),
        log=lambda level, text: logged.append(text),
    )
    assert invitations.tickets.open_until(0) == 0
    assert "all tickets are invalid" in logged[0]


@pytest.mark.parametrize("command", [["why"], ["doctor"]])
def test_a_missing_address_is_explained_with_the_command_that_changes_it(
    machine: Machine, capsys: pytest.CaptureFixture[str], command: list[str]
) -> None:
    text = machine.text.replace("127.9.8.1", "192.0.2.1")
    machine.commit(text, 4)
    machine.config.write_text(text)
    ctl.main([f"--socket={machine.state}/none", *command, f"--config={machine.config}", f"--state-dir={machine.state}"])
    assert "totemctl node set hake --address" in capsys.readouterr().out
    assert machine.run("-t") == 1
