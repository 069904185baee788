"""When a node runs the script that puts its wrapper into nftables.service."""

import os
from pathlib import Path
from unittest.mock import Mock

from totemd.firewall import nftables_unit, node


def test_the_installer_runs_only_while_the_drop_in_is_missing_or_outdated(tmp_path, monkeypatch):
    for name in ("WRAP", "WRAPPER", "REAL_NFT"):
        monkeypatch.setattr(node, name, tmp_path / name)
    monkeypatch.setattr(nftables_unit, "DROP_IN", tmp_path / "drop-in")
    for program in ("systemd-run", "systemctl"):
        (tmp_path / program).symlink_to("/bin/true")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    shell = Mock(wraps=node._output)
    monkeypatch.setattr(node, "_output", shell)
    for nft, runs in (("/sbin/nft", 1), ("/sbin/nft", 1), ("/opt/nft", 2)):
        node._wrap(Path(nft))
        assert shell.call_count == runs
