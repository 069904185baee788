"""Encrypted rings of real daemons on loopback: they form, survive faults and reject outsiders."""

import os
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from totemd_lab import native
from totemd_lab.clients import connect, deliveries, wait_members
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackMaker, LoopbackNode
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


def settings(key: Path, transport: str = "udpu", **totem: str) -> RingSettings:
    """Generate a key, and return the settings for an encrypted ring with short timeouts."""
    write_key(key)
    crypto = totem or {"secauth": "on"}
    return RingSettings(
        transport, token_ms=1000, token_coefficient_ms=0, totem={**crypto, "keyfile": str(key)}, mcast_address=None
    )


def write_key(path: Path) -> None:
    path.write_bytes(os.urandom(128))
    path.chmod(0o600)


def sealing(node: LoopbackNode) -> dict[str, int]:
    """Return the node's encryption counters."""
    stats = native.ask(node.socket, "stats", timeout_s=10)
    assert stats is not None
    counters: dict[str, int] = stats["sealing"]
    return counters


@pytest.mark.parametrize(
    ("transport", "totem"),
    [("udp", {"secauth": "on"}), ("udpu", {"crypto_cipher": "chacha20"})],
)
def test_encrypted_ring_lifecycle(
    make_loopback: LoopbackMaker, tmp_path: Path, transport: str, totem: dict[str, str]
) -> None:
    lab = make_loopback(3, settings(tmp_path / "key", transport, **totem))
    first, second, third = lab.nodes
    lab.start()
    assert lab.wait_formed().quorate
    with connect(first) as one, one.join("g") as here, connect(third) as two, two.join("g") as there:
        wait_members(here, 2)
        there.multicast(b"x" * 100_000)
        assert [len(message.data) for message in deliveries(here, 1, 5.0)] == [100_000]
    assert third.stop() == 0
    assert lab.wait_formed().quorate
    second.kill()
    assert not lab.wait_formed().quorate
    lab.start([second, third])
    assert lab.wait_formed(timeout_s=10).quorate
    assert "Traceback" not in "".join(node.log_text(whole=True) for node in lab.nodes)


def test_an_encryption_mismatch_is_logged_in_one_line(make_loopback: LoopbackMaker, tmp_path: Path) -> None:
    """One node has a different key and one has encryption off. The ring of the others is unaffected."""
    common = settings(tmp_path / "key")
    lab = make_loopback(4, common)
    ring, other_key, no_seal = lab.nodes[:2], lab.node(3), lab.node(4)
    write_key(tmp_path / "other")
    lab.configure(other_key, replace(lab.settings, totem={**common.totem, "keyfile": str(tmp_path / "other")}))
    lab.configure(no_seal, replace(lab.settings, totem={}))
    lab.start(ring)
    before = lab.wait_formed(ring)
    lab.start([other_key])
    assert lab.wait_formed([other_key]).members == (3,)
    other_key.wait_logged("cannot join a ring", timeout_s=15)
    (line,) = [line for line in other_key.log_text().splitlines() if "cannot join a ring" in line]
    assert "datagrams used a key that this node does not have" in line
    assert str(tmp_path / "other") in line
    assert sealing(other_key)["unknown key"] > 0
    lab.start([no_seal])
    assert lab.wait_formed([no_seal]).members == (4,)
    no_seal.wait_logged("encrypted, but this node has encryption off", timeout_s=10)
    assert wait_until(lambda: sealing(other_key).get("not sealed", 0) > 0, 10)
    assert lab.wait_formed(ring) == before


def test_only_an_unencrypted_ring_logs_a_warning_once(make_loopback: LoopbackMaker, tmp_path: Path) -> None:
    for chosen, count in ((RingSettings(transport="udpu"), 1), (settings(tmp_path / "key"), 0)):
        lab = make_loopback(1, chosen)
        lab.start()
        lab.wait_formed()
        lab.node(1).wait_logged(" formed: ")
        assert lab.node(1).log_text().count("this ring is unencrypted") == count


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (None, "there is no key file {0}. To do: copy {0} from another node"),
        (b"short", "{}: a key must have 32 to 4096 bytes"),
    ],
)
def test_a_key_that_cannot_be_used(
    make_loopback: LoopbackMaker, tmp_path: Path, data: bytes | None, words: str
) -> None:
    key = tmp_path / "key"
    lab = make_loopback(2, settings(key))
    key.unlink()
    if data is not None:
        key.write_bytes(data)
    lab.start()
    assert lab.node(1).wait_end(10) == 1
    assert words.format(key) in lab.node(1).log_text()


def test_a_key_that_others_can_read_is_warned_of(make_loopback: LoopbackMaker, tmp_path: Path) -> None:
    lab = make_loopback(1, settings(tmp_path / "key"))
    (tmp_path / "key").chmod(0o644)
    lab.start()
    lab.wait_formed()
    lab.node(1).wait_logged(f"chmod 600 {tmp_path / 'key'}")


REMOVED = "removed {\n node {\n nodeid: 3\n name: n3\n version: 7\n }\n}\n"


@pytest.mark.parametrize(
    ("transport", "more", "word"), [("udpu", "", "unlisted"), ("udp", REMOVED, "removed")], ids=["unlisted", "removed"]
)
def test_an_unlisted_node_learns_why_and_has_no_effect(
    make_loopback: LoopbackMaker, tmp_path: Path, transport: str, more: str, word: str
) -> None:
    """The others' nodelist lacks the third node, or has a tombstone for it; its own file is the old one."""
    lab = make_loopback(3, settings(tmp_path / "key", transport))
    others, stranger = lab.nodes[:2], lab.node(3)
    for node in others:
        lab.configure(node, lab.settings, nodeids=(1, 2))
        node.config.write_text(node.config.read_text() + more)
    lab.start(others)
    before = lab.wait_formed(others)
    lab.start([stranger])
    stranger.wait_logged(f"refuses this node ({word})", timeout_s=10)
    assert lab.wait_formed([stranger]).members == (3,)
    with connect(others[0]) as one, one.join("g") as here, connect(others[1]) as two, two.join("g") as there:
        wait_members(here, 2)
        there.multicast(b"still here")
        assert [message.data for message in deliveries(here, 1, 5.0)] == [b"still here"]
    assert lab.wait_formed(others) == before
    for node in others:
        node.wait_logged(f"node 3 (n3) is refused ({word})")
        assert node.log_text().count("is refused") == 1
        assert sealing(node)[f"refused: {word}"] >= 1


def test_a_removed_node_is_ignored(make_loopback: LoopbackMaker, tmp_path: Path) -> None:
    lab = make_loopback(3, settings(tmp_path / "key"))
    lab.start()
    lab.wait_formed()
    for node in lab.nodes[:2]:
        lab.configure(node, lab.settings, nodeids=(1, 2))
        os.kill(node.pid, signal.SIGHUP)
    assert lab.wait_formed(lab.nodes[:2]).quorate
    assert lab.wait_formed([lab.node(3)]).members == (3,)
    lab.node(3).wait_logged("refuses this node (unlisted)", timeout_s=10)
