"""The on-disk state of `totemctl cluster adopt`: after any interruption, the next command works."""

import os

import pytest

from totemd.cli.cluster.adoption_files import AdoptionFiles
from totemd.managed.identity import new_identity

pytestmark = pytest.mark.realtime


@pytest.fixture
def node(tmp_path):
    """A host prepared for adoption, with a key in a file that only its owner can read."""
    config, key = tmp_path / "corosync.conf", tmp_path / "authkey"
    config.write_text("totem {\n key: secret\n}\n")
    config.chmod(0o600)
    files = AdoptionFiles(tmp_path / "state")
    files.prepare(config, key, 2, "new", b"ring", new_identity(os.urandom))
    return files, config, key


def test_undo_restores_contents_and_permissions(node):
    files, config, key = node
    files.agree()
    files.install()
    assert (config.read_text(), key.read_bytes()) == ("new", b"ring")
    files.restore()
    assert config.read_text() == "totem {\n key: secret\n}\n"
    assert config.stat().st_mode & 0o777 == 0o600
    assert not key.exists()


def test_an_interrupted_undo_disables_the_automatic_switch(node):
    files, _, _ = node
    files.agree()
    files.install()
    files.restore()
    assert (files.agreed, files.prepared) == (False, False)
    assert files.before is not None, "the way back can be gone again"
    files.restore()
