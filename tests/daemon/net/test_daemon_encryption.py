"""Tests of reading the key file, and of running an unencrypted ring without the encryption code."""

import errno
import subprocess
import sys
from pathlib import Path

import pytest

from totemd.daemon.net.encryption import read_keys
from totemd.errors import ConfigError, MachineError
from totemd.seal.keys import Key, KeyRing

pytestmark = pytest.mark.realtime

IMPORTS = """
import sys
import totemd.cli.daemon
import totemd.daemon.main
prefixes, suffixes = ("cryptography", "totemd.seal"), (".sealing", ".encryption")
found = [name for name in sys.modules if name.startswith(prefixes) or name.endswith(suffixes)]
print(" ".join(sorted(found)))
"""


def test_unencrypted_rings_import_no_crypto_modules() -> None:
    done = subprocess.run([sys.executable, "-c", IMPORTS], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["totemd.config.sealing"]


def test_keys_are_read(tmp_path: Path) -> None:
    path = tmp_path / "key"
    secret = bytes(range(128))
    path.write_bytes(secret)
    path.chmod(0o600)
    assert read_keys(path) == (KeyRing(Key.of(secret)), None)
    # Keys that are being retired are exempt from the checks.
    ring = KeyRing(Key.of(secret[:32]), (Key.of(bytes(32)),), (Key.of(bytes(33)),))
    path.write_bytes(ring.to_bytes())
    path.chmod(0o640)
    keys, warning = read_keys(path)
    assert keys == ring
    assert warning is not None
    assert "mode 0640" in warning
    assert f"chmod 600 {path}" in warning


@pytest.mark.parametrize(
    "data", [bytes(64), b"# Here comes the cluster's key.\n", KeyRing(Key.of(bytes(32))).to_bytes()]
)
def test_a_guessable_key_is_rejected(tmp_path: Path, data: bytes) -> None:
    path = tmp_path / "key"
    path.write_bytes(data)
    with pytest.raises(ConfigError, match=rf"^{path}: the key is too weak \(it "):
        read_keys(path)


@pytest.mark.parametrize("size", [0, 31, 4097, 100_000])
def test_invalid_key_size_is_rejected(tmp_path: Path, size: int) -> None:
    path = tmp_path / "key"
    path.write_bytes(b"x" * size)
    with pytest.raises(ConfigError, match=rf"^{path}: a key must have 32 to 4096 bytes"):
        read_keys(path)


def test_missing_or_unreadable_key_file(tmp_path: Path) -> None:
    with pytest.raises(MachineError, match=rf"there is no key file {tmp_path}/key$"):
        read_keys(tmp_path / "key")
    with pytest.raises(MachineError, match=rf"cannot read the key file {tmp_path}: Is a directory"):
        read_keys(tmp_path)


def test_permission_error_does_not_suggest_keygen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(Path, "open", refuse)
    with pytest.raises(MachineError, match=r"Permission denied; .* retry as one of them") as caught:
        read_keys(tmp_path / "key")
    assert "keygen" not in str(caught.value)
