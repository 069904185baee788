"""Host requirements of knet: missing ones are reported before the ring starts and on reload."""

import errno
import re
import sys
from pathlib import Path

import pytest

from totemd.daemon.net.knet import RandomBytes, with_key
from totemd.errors import ConfigError, MachineError
from totemd.knet.compression import PACKAGES
from worlds.small_configuration import small_configuration

pytestmark = pytest.mark.realtime

MODULES = {"lz4": "lz4.block", "python-lzo": "lzo"}


@pytest.mark.parametrize(("model", "package"), PACKAGES.items())
def test_a_compression_without_its_package_is_refused_with_what_to_install(
    model: str, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, MODULES[package], None)
    configuration = small_configuration("127.0.0.1", transport="knet", totem=f"knet_compression_model: {model}")
    where = re.escape(f'corosync.conf:5: totem.knet_compression_model: "{model}" compression')
    with pytest.raises(ConfigError, match=rf"^{where} needs .*LIBRARIES={package} .*pip install {package}\)"):
        with_key(configuration)


def test_a_compression_that_python_was_built_without_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "compression", None)
    configuration = small_configuration("127.0.0.1", transport="knet", totem="knet_compression_model: zstd")
    with pytest.raises(ConfigError, match=r'^corosync.conf:5: .*"zstd" compression .* a Python that has it'):
        with_key(configuration)


@pytest.mark.parametrize("model", ["none", "zlib", "lzma", "bzip2", "zstd"])
def test_builtin_compression_needs_no_package(model: str) -> None:
    configuration = small_configuration("127.0.0.1", transport="knet", totem=f"knet_compression_model: {model}")
    assert with_key(configuration) == configuration


def test_the_key_is_read_and_its_size_checked(tmp_path: Path) -> None:
    path = tmp_path / "authkey"
    configuration = small_configuration("127.0.0.1", transport="knet", totem=f"secauth: on\nkeyfile: {path}")
    with pytest.raises(MachineError, match=f"no key file {path}; copy it from another node"):
        with_key(configuration)
    path.write_bytes(bytes(127))
    with pytest.raises(ConfigError, match="127 bytes; 128 to 4096 are allowed"):
        with_key(configuration)
    path.write_bytes(bytes(128))
    knet = with_key(configuration).transport.knet
    assert knet is not None
    assert knet.key == bytes(128)


def test_a_user_who_may_not_read_the_key_is_not_told_to_replace_it(monkeypatch: pytest.MonkeyPatch) -> None:
    configuration = small_configuration("127.0.0.1", transport="knet", totem="secauth: on")

    def refuse(path: Path, mode: str) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", refuse)
        with pytest.raises(MachineError, match="only root") as refusal:
            with_key(configuration)
    assert "corosync-keygen" not in str(refusal.value)


def test_random_bytes_are_never_reused():
    random_bytes = RandomBytes()
    drawn = [random_bytes(size) for size in (16, 4080, 16, 5000, 4000, 100, *[16] * 1000)]
    assert [len(some) for some in drawn[:6]] == [16, 4080, 16, 5000, 4000, 100]
    assert len(set(drawn)) == len(drawn)
