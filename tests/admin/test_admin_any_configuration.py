"""Whatever configuration a daemon accepts can be adopted and restored, also on a host that lacks its users."""

import os
from functools import cache

import pytest
from test_admin_backup_file import MANIFEST, encoded, restore

from generated_configurations import generate, load_on_old_host
from markers import slow
from totemd.admin.node_files import NodeFiles
from totemd.config import TransportKind
from totemd.daemon.managed.path_allowlist import log_files
from totemd.host.configuration import read_configuration
from totemd.managed.editing.conversion import AdoptedNode, adopted_text
from totemd.record import replace

SEEDS = [*range(3), *slow(*range(3, 60))]


@cache
def configuration_text(seed):
    fixed = {"totem.transport": ("udp", "udpu", "knet")[seed % 3], "uidgid.uid": "only-on-the-old-host"}
    fixed |= {"totem.interface.mcastaddr": "239.255.1.1"} if seed % 4 == 0 else {"totem.cluster_name": "sea"}
    return generate(seed, fixed, with_extremes=True, share=0.7)


@pytest.mark.parametrize("seed", SEEDS)
def test_it_is_restored_with_either_ip_version(seed, tmp_path):
    text = configuration_text(seed)
    backup = tmp_path / "backup"
    version = load_on_old_host(text).config_version
    backup.write_bytes(encoded(replace(MANIFEST, configuration=text, config_version=version)))
    for address in ("127.0.0.1", "::1"):
        host = tmp_path / address
        assert restore(host, backup, "--address", address, "--check") == 0
        assert not host.exists()
        assert restore(host, backup, "--address", address, "--node-name", "hake") == 3
        restored = read_configuration(str(host / "corosync.conf"), "1")
        assert all(path.startswith("/var/log/") for path in log_files(restored))
        assert restored.access.uids == ()
        assert "uid: only-on-the-old-host" in (host / "corosync.conf").read_text()


@pytest.mark.parametrize("seed", SEEDS)
def test_it_is_adopted(seed, tmp_path):
    text = configuration_text(seed)
    old = load_on_old_host(text)
    nodes = {node.nodeid: AdoptedNode(node.name, os.urandom(16), os.urandom(32)) for node in old.nodes}
    transport = TransportKind.UDP if seed % 6 == 3 else TransportKind.UDPU
    adopted, _ = adopted_text(text, old, nodes, cluster_id=os.urandom(16), transport=transport)
    assert NodeFiles(tmp_path / "corosync.conf", tmp_path, None).check_text(adopted, "1").seal is not None
