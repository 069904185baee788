"""Detecting a VM snapshot restore through the hypervisor's vmclock page, simulated by a file."""

from collections.abc import Callable
from pathlib import Path
from struct import pack, pack_into

import pytest

from totemd.config.model import SealSettings
from totemd.daemon.net.encryption import seal_maker
from totemd.host import generation
from totemd.host.generation import open_generation
from totemd.node.links.encryption import SealMaker
from totemd.seal import ADMITTED, Credentials, Key, KeyRing
from totemd.seal.datagram import decode_header

pytestmark = pytest.mark.realtime

MARKER_AT, GENERATION_AT = 16, 104
WITH_GENERATION = 1 << 8


def a_page(path: Path, *, flags: int = WITH_GENERATION, magic: bytes = b"VCLK", size: int = 112) -> Path:
    """Create a version 1 vmclock page, as a hypervisor would."""
    page = bytearray(4096)
    pack_into("<4sIHBBIQQ", page, 0, magic, size, 1, 0, 0, 0, 5, flags)
    pack_into("<Q", page, GENERATION_AT, 7)
    path.write_bytes(page)
    return path


def write(path: Path, at: int, value: int) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        file.write(pack("<Q", value))


def test_a_new_generation_is_seen_once(tmp_path: Path) -> None:
    page = a_page(tmp_path / "vmclock0")
    found = open_generation(page)
    assert found is not None
    assert not found.has_changed()
    write(page, MARKER_AT, 6)
    assert not found.has_changed(), "only moved to another host"
    write(page, GENERATION_AT, 8)
    assert found.has_changed()
    assert not found.has_changed()


@pytest.mark.parametrize(("flags", "size"), [(0, 112), (WITH_GENERATION, 104)])
def test_each_disruption_counts_without_a_generation_counter(tmp_path: Path, flags: int, size: int) -> None:
    page = a_page(tmp_path / "vmclock0", flags=flags, size=size)
    found = open_generation(page)
    assert found is not None
    write(page, GENERATION_AT, 8)
    assert not found.has_changed()
    write(page, MARKER_AT, 6)
    assert found.has_changed()


def test_hosts_without_a_generation_device(tmp_path: Path) -> None:
    assert open_generation(tmp_path / "none") is None
    assert open_generation(a_page(tmp_path / "other", magic=b"KCLV")) is None
    (tmp_path / "empty").touch()
    assert open_generation(tmp_path / "empty") is None


def make_seal(maker: SealMaker) -> Callable[[bytes], bytes]:
    shown = Credentials(bytes(16), bytes(16), 1, "n1", 1, bytes(16), 0)
    seal = maker(
        cluster_id=bytes(16),
        nodeid=1,
        credentials=lambda: shown,
        judge=lambda _: ADMITTED,
        log=lambda level, text: None,
    )
    return seal.seal


def test_a_generation_change_starts_a_new_session(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = a_page(tmp_path / "vmclock0")
    monkeypatch.setattr(generation, "DEVICE", page)
    seal = make_seal(seal_maker(SealSettings("aes256", "/none"), KeyRing(Key.of(bytes(range(32))))))
    first, second = decode_header(seal(b"x")), decode_header(seal(b"x"))
    write(page, GENERATION_AT, 8)
    third = decode_header(seal(b"x"))
    assert (first.session, first.counter + 1) == (second.session, second.counter)
    assert third.session != second.session
