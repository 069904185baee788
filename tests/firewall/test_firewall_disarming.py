"""What a node deletes when the firewall is off."""

import pytest

from totemd.firewall import nftables_unit, node


@pytest.mark.parametrize("is_link", [False, True])
def test_only_the_files_of_the_firewall_are_deleted(tmp_path, monkeypatch, is_link):
    state = tmp_path / "state"
    if is_link:
        (tmp_path / "target").mkdir()
        state.symlink_to("target")
    else:
        state.mkdir()
    own = {name: path for name, path in vars(node).items() if getattr(path, "parent", None) == node.STATE}
    for name, path in own.items():
        monkeypatch.setattr(node, name, state / path.name)
        (state / path.name).touch()
    (state / ".table.nft.new").touch()
    (state / "notes").touch()
    monkeypatch.setattr(node, "STATE", state)
    monkeypatch.setattr(node, "UNLOADED", tmp_path / "unloaded")
    monkeypatch.setattr(nftables_unit, "DROP_IN", tmp_path / "drop-in")
    monkeypatch.setattr(node, "_output", lambda *command: "")

    node._disarm()
    assert [path.name for path in state.iterdir()] == ["notes"]
    (state / "notes").unlink()
    node._disarm()
    assert state.exists() == is_link
