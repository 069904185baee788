"""A node with encryption: packet sizes, reply addresses, keys, nodelist changes and reporting."""

from collections.abc import Callable
from dataclasses import asdict, replace
from random import Random

import pytest

from markers import slow
from totemd.config.model import CmapEntry, CmapType, Configuration
from totemd.ids import NodeId
from totemd.node import Node
from totemd.node.effects import NodeEffect, SendNow
from totemd.node.links import encryption as sealing
from totemd.node.links.encryption import FIRST_REPORT_S, REPORT_INTERVAL_S
from totemd.node.nodelist.in_force import REMOVAL_DELAY_S
from totemd.seal.datagram import OVERHEAD_BYTES
from totemd.seal.keys import Key, KeyRing
from totemd.seal.messages import Credentials
from totemd.seal.seal import Seal
from totemd.seal.verdict import Reason, Verdict, refused
from totemd.totem.effects import Broadcast, LastWill, Log, PersistRingSeq, Unicast
from worlds.small_configuration import small_configuration

KEY = Key.of(b"k" * 32)
OTHER_KEY = Key.of(b"o" * 32)
ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
QUICK = "secauth: on\ntoken: 1000\ntoken_coefficient: 0"


class Sealed:
    """An encrypted node with its sent datagrams and its log. Disk operations complete immediately."""

    def __init__(self, configuration: Configuration, key: Key = KEY, number: int = 0) -> None:
        self.random = Random(f"{configuration.local.nodeid} {number}")
        self.key = key
        self.sent: list[tuple[str | NodeId | None, bytes]] = []
        self.logged: list[str] = []
        self.wills: list[bytes] = []
        """The last wills that the node has emitted, in order."""
        self.now = 100.0
        self.node = Node(
            configuration,
            stored_ring_seq=0,
            incarnation="a",
            own_uid=0,
            random=self.random.random,
            emit=self.emit,
            now=self.now,
            seal=self.make_seal,
        )
        self.address = configuration.local.address
        assert self.node.encrypted_envelope is not None
        self.encrypted_envelope = self.node.encrypted_envelope

    def make_seal(
        self,
        *,
        cluster_id: bytes,
        nodeid: NodeId,
        credentials: Callable[[], Credentials],
        judge: Callable[[Credentials], Verdict],
        log: Callable[[str, str], None],
    ) -> Seal:
        return Seal(
            keys=KeyRing(self.key),
            suite="aes256",
            cluster_id=cluster_id,
            nodeid=nodeid,
            session=self.random.randbytes(16),
            credentials=credentials,
            judge=judge,
            random_bytes=self.random.randbytes,
            log=log,
        )

    def emit(self, effect: NodeEffect) -> None:
        if isinstance(effect, Broadcast):
            self.sent.append((None, self.encrypted_envelope.wrap(effect.data, None)))
        elif isinstance(effect, Unicast):
            self.sent.append((effect.nodeid, self.encrypted_envelope.wrap(effect.data, effect.nodeid)))
        elif isinstance(effect, SendNow):
            self.sent.append((effect.address, effect.data))
        elif isinstance(effect, LastWill):
            self.wills.append(self.encrypted_envelope.wrap_will(effect.data) if effect.data else b"")
        elif isinstance(effect, Log):
            self.logged.append(f"{effect.level} {effect.text}")
        else:
            assert not isinstance(effect, PersistRingSeq) or effect.seq

    def read(self, data: bytes, source: str) -> None:
        opened = self.encrypted_envelope.open(data, source, self.now)
        if opened is not None:
            self.node.receive_datagrams([opened], self.now)

    def told(self, word: str) -> list[str]:
        return [line for line in self.logged if word in line]


class Wire:
    """Forwards datagrams between nodes until all are idle or the time is up."""

    def __init__(self, *nodes: Sealed) -> None:
        self.nodes = {node.address: node for node in nodes}
        self.by_id = {node.node.nodeid: node for node in nodes}
        self.datagrams: list[tuple[str, str, bytes]] = []

    def run(self, seconds: float, step_s: float = 0.01) -> None:
        for _ in range(round(seconds / step_s)):
            for node in self.nodes.values():
                node.now += step_s
                if node.node.next_deadline() <= node.now:
                    node.node.handle_timer(node.now)
                node.node.use_token(node.now)
            for _ in range(20):
                if not self.pass_on():
                    break

    def pass_on(self) -> int:
        count = 0
        for address, node in self.nodes.items():
            sent, node.sent = node.sent, []
            for target, data in sent:
                targets = [a for a in self.nodes if a != address] if target is None else [target]
                for one in targets:
                    there = self.by_id.get(one) if isinstance(one, int) else self.nodes.get(str(one))
                    if there is not None:
                        count += 1
                        self.datagrams.append((address, there.address, data))
                        there.read(data, address)
        return count


def nodes(count: int = 3) -> list[Sealed]:
    return [Sealed(small_configuration(*ADDRESSES[:count], local=ADDRESSES[n], totem=QUICK)) for n in range(count)]


def started(*members: Sealed) -> Wire:
    wire = Wire(*members)
    for member in members:
        member.node.start(member.now)
    return wire


def members_of(node: Sealed) -> tuple[NodeId, ...]:
    membership = node.node.current_membership()
    assert membership is not None
    return membership.members


def test_encrypted_nodes_form_a_ring_whose_datagrams_fit() -> None:
    three = nodes()
    wire = started(*three)
    wire.run(2.0)
    assert [members_of(node) for node in three] == [(1, 2, 3)] * 3
    node = three[0].node
    node.groups.multicast(b"g", b"x" * 100_000)
    wire.datagrams.clear()
    wire.run(0.5)
    sizes = {len(data) for _, _, data in wire.datagrams}
    assert 1400 < max(sizes) <= 1500 - 45
    assert node.ring.payload_size == 1500 - 90 - OVERHEAD_BYTES


def test_a_node_with_another_key_stays_alone_and_logs_it_once(monkeypatch: pytest.MonkeyPatch) -> None:
    three = [*nodes(2), Sealed(small_configuration(*ADDRESSES, local=ADDRESSES[2], totem=QUICK), OTHER_KEY)]
    wire = started(*three)
    wire.run(FIRST_REPORT_S + 1)
    assert members_of(three[2]) == (3,)
    (line,) = three[2].told("cannot join a ring")
    assert "datagrams used a key that this node does not have" in line
    assert members_of(three[0]) == (1, 2)
    (line,) = three[0].told("datagram from")
    assert "datagram from 10.0.0.3 dropped: encrypted with a key that this node does not have" in line
    assert not three[0].told("cannot join a ring")
    wire.run(REPORT_INTERVAL_S)
    assert len(three[2].told("cannot join a ring")) == len(three[0].told("datagram from")) == 1
    monkeypatch.setattr(sealing, "REPEAT_REPORT_S", REPORT_INTERVAL_S)
    wire.run(REPORT_INTERVAL_S)
    assert len(three[2].told("cannot join a ring")) == 2


def test_two_clusters_of_one_name_notice_each_other():
    """The operator ran `create` instead of `join` on the second host."""
    two: list[Sealed] = []
    for address, key, ident in ((ADDRESSES[0], KEY, "1"), (ADDRESSES[1], OTHER_KEY, "2")):
        managed = f"cluster_id: {ident * 32}\ntoken: 1000"
        two.append(Sealed(small_configuration(address, local=address, totem=managed, transport="udp"), key, len(two)))
    wire = started(*two)
    wire.run(5.0)
    for node, other in (two, two[::-1]):
        assert node.node.quorum.get_quorate()
        (warning,) = node.node.unlisted_peers.warnings()
        assert f"packets of another ring come from {other.address}; another cluster " in warning.text
        assert "totemctl cluster join --replace on the sender" in warning.text
        told = {
            "kind": "neighbour",
            "nodes": [],
            "text": warning.text,
            "problem": warning.problem,
            "remedy": warning.remedy,
            "mentions": [],
        }
        assert node.node.status()["warnings"] == [told]


def test_an_unlisted_node_is_answered_at_its_source_address() -> None:
    """The other nodes' nodelist does not contain its address."""
    two = [Sealed(small_configuration(*ADDRESSES[:2], local=address, totem=QUICK)) for address in ADDRESSES[:2]]
    third = Sealed(small_configuration(*ADDRESSES, local=ADDRESSES[2], totem=QUICK))
    wire = started(*two)
    wire.run(2.0)
    before = [node.node.current_membership() for node in two]
    wire.nodes[third.address] = third
    third.now = two[0].now
    third.node.start(third.now)
    wire.run(3.0)
    assert third.told("refuses this node (unlisted)")
    assert two[0].told("is refused (unlisted)")
    assert [node.node.current_membership() for node in two] == before


def test_a_node_removed_from_the_nodelist_is_ignored() -> None:
    three = nodes()
    wire = started(*three)
    wire.run(2.0)
    for node, address in zip(three[:2], ADDRESSES, strict=False):
        node.node.configuration_read(small_configuration(*ADDRESSES[:2], local=address, totem=QUICK), node.now)
        # Node 3 stays in the ring until no node lists it.
        assert node.encrypted_envelope.seal.admitted(3)
    wire.run(0.1 + REMOVAL_DELAY_S)
    assert not any(node.encrypted_envelope.seal.admitted(3) for node in three[:2])
    wire.run(4.0)
    assert [members_of(node) for node in three] == [(1, 2), (1, 2), (3,)]
    assert three[2].told("refuses this node (unlisted)")


def test_a_restarted_node_is_back_at_once() -> None:
    three = nodes()
    wire = started(*three)
    wire.run(2.0)
    again = Sealed(three[2].node.configuration, number=1)
    again.now = three[0].now
    wire.nodes[again.address] = wire.by_id[3] = again
    again.node.start(again.now)
    wire.run(4.0)
    assert [members_of(node) for node in (*three[:2], again)] == [(1, 2, 3)] * 3


def test_an_encrypted_last_will_avoids_the_timeouts() -> None:
    """The will is re-encrypted after a key change and supersedes earlier packets.

    Its sender may rejoin at once.
    """
    three = nodes()
    wire = started(*three)
    wire.run(2.0)
    victim, others = three[2], three[:2]
    former = victim.wills[-1]
    for node in three:
        node.encrypted_envelope.seal.set_keys(KeyRing(OTHER_KEY, (KEY,)))
    wire.run(0.5)
    assert [members_of(node) for node in three] == [(1, 2, 3)] * 3
    assert victim.wills[-1][:25] != former[:25]
    del wire.nodes[victim.address], wire.by_id[3]
    for node in others:
        node.read(victim.wills[-1], victim.address)
    wire.run(0.2)
    assert [members_of(node) for node in others] == [(1, 2)] * 2
    assert others[0].told("crashed: 3")
    again = Sealed(victim.node.configuration, OTHER_KEY, number=1)
    again.now = others[0].now
    wire.nodes[again.address] = wire.by_id[3] = again
    again.node.start(again.now)
    wire.run(0.3)
    assert [members_of(node) for node in (*others, again)] == [(1, 2, 3)] * 3


def test_a_node_that_left_cleanly_is_admitted_at_once_on_restart() -> None:
    """Peers do not wait to see whether the closed session is still alive."""
    three = nodes()
    wire = started(*three)
    wire.run(2.0)
    three[2].node.shut_down("because")
    wire.run(0.05)
    again = Sealed(three[2].node.configuration, number=1)
    again.now = three[0].now
    wire.nodes[again.address] = wire.by_id[3] = again
    again.node.start(again.now)
    wire.run(0.05)
    assert [len([line for line in node.told("is admitted") if "node 3" in line]) for node in three[:2]] == [2, 2]
    wire.run(1.0)
    assert [members_of(node) for node in (*three[:2], again)] == [(1, 2, 3)] * 3


def test_a_duplicate_from_another_address_is_accepted_if_first() -> None:
    three = nodes(2)
    wire = started(*three)
    wire.run(2.0)
    data = three[0].encrypted_envelope.wrap(b"anything", None)
    assert three[1].encrypted_envelope.open(data, "10.9.9.9", three[1].now) == (b"anything", 1)
    assert three[1].encrypted_envelope.open(data, ADDRESSES[0], three[1].now) is None
    assert three[1].encrypted_envelope.statistics()["replayed"] == 1


def test_addresses_of_unlisted_senders_are_cached_with_a_limit() -> None:
    node = nodes(1)[0]
    for number in range(200):
        node.encrypted_envelope.seal.outbox.append((1000 + number, b"answer"))
        node.encrypted_envelope.open(b"", f"10.1.0.{number}", node.now)
    assert [target for target, _ in node.sent] == [f"10.1.0.{number}" for number in range(200)]
    node.sent.clear()
    for number in (0, 199):
        node.encrypted_envelope.seal.outbox.append((1000 + number, b"later"))
    node.encrypted_envelope.start(node.now)
    assert ("10.1.0.199", b"later") in node.sent
    assert ("10.1.0.0", b"later") not in node.sent


def test_unencrypted_datagrams_go_to_the_registered_callback() -> None:
    node = nodes(1)[0]
    seen: list[tuple[bytes, str]] = []
    node.encrypted_envelope.on_unencrypted = lambda data, source: seen.append((data, source))
    assert node.encrypted_envelope.open(b"probe me", "10.9.9.9", node.now) is None
    assert seen == [(b"probe me", "10.9.9.9")]


@pytest.mark.parametrize("netmtu", [256, 1500, 9000])
def test_every_netmtu_leaves_room(netmtu: int) -> None:
    node = Sealed(small_configuration("10.0.0.1", totem=f"{QUICK}\nnetmtu: {netmtu}"))
    assert node.node.ring.payload_size == netmtu - 90 - OVERHEAD_BYTES
    assert node.node.netmtu_bytes == netmtu - OVERHEAD_BYTES


def test_encryption_overhead_is_reserved_after_reload_and_cmap_changes() -> None:
    node = Sealed(small_configuration("10.0.0.1", totem=QUICK))
    sizes = ring_sizes(node)
    node.node.configuration_read(small_configuration("10.0.0.1", totem=f"{QUICK}\njoin: 77"), node.now)
    assert node.node.ring.core.parameters.join_timeout_s == 0.077
    assert ring_sizes(node) == sizes
    node.node.cmap.set("totem.join", CmapEntry(CmapType.U32, 66))
    node.node.handle_timer(node.now)
    assert node.node.ring.core.parameters.join_timeout_s == 0.066
    assert ring_sizes(node) == sizes


def ring_sizes(node: Sealed) -> tuple[int, int, int]:
    core = node.node.ring.core
    return core.payload_size, core.queue_max, node.node.netmtu_bytes


def snapshot(node: Sealed) -> tuple[object, ...]:
    """Return the state that a datagram might change, except for the drop counters."""
    ring = node.node.ring
    return (
        ring.state,
        ring.ring,
        ring.members,
        asdict(ring.stats),
        node.node.next_deadline(),
        len(node.node.sessions),
    )


def kinds_of_datagrams() -> tuple[list[Sealed], dict[str, bytes]]:
    """Return a two-node ring, and undelivered datagrams from the first node to the second, by kind."""
    two = nodes(2)
    wire = started(*two)
    wire.run(2.0)
    first = two[0]
    first.sent.clear()
    first.encrypted_envelope.seal.start(first.now)
    first.encrypted_envelope.send_control(2, b"catch up")
    hello, body = (data for _, data in first.sent[:2])
    seal = first.encrypted_envelope.wrap
    found = {"hello": hello, "body": body, "token": seal(b"t" * 70, 2), "message": seal(b"m" * 200, None)}
    first.sent.clear()
    return two, found


def changes_nothing(node: Sealed, data: bytes, source: str) -> None:
    before = snapshot(node)
    assert node.encrypted_envelope.open(data, source, node.now) is None
    assert snapshot(node) == before
    assert node.sent == []


@pytest.mark.parametrize("kind", ["hello", "token", *slow("body", "message")])
def test_flipped_bits_and_truncation_are_rejected(kind: str) -> None:
    (first, second), datagrams = kinds_of_datagrams()
    data = datagrams[kind]
    second.sent.clear()
    # The first drop starts the timer for reporting drops.
    second.encrypted_envelope.open(b"", first.address, second.now)
    dropped = sum(second.encrypted_envelope.statistics().values())
    for bit in range(8 * len(data)):
        flipped = data[: bit // 8] + bytes((data[bit // 8] ^ 1 << bit % 8,)) + data[bit // 8 + 1 :]
        changes_nothing(second, flipped, first.address)
    for size in range(len(data)):
        changes_nothing(second, data[:size], first.address)
    changes_nothing(second, data + b"\0", first.address)
    assert sum(second.encrypted_envelope.statistics().values()) == dropped + 9 * len(data) + 1
    # The corrupted copies have not invalidated the original.
    opened = second.encrypted_envelope.open(data, first.address, second.now)
    assert (opened is not None) == (kind in ("token", "message"))


@pytest.mark.parametrize("kind", ["hello", "body", "token", "message"])
def test_replays_and_reflections_are_rejected(kind: str) -> None:
    (first, second), datagrams = kinds_of_datagrams()
    data = datagrams[kind]
    second.encrypted_envelope.open(data, first.address, second.now)
    second.sent.clear()
    first.encrypted_envelope.open(b"", second.address, first.now)
    for source in (first.address, second.address, "10.0.0.3", "192.0.2.1"):
        changes_nothing(second, data, source)
        changes_nothing(first, data, source)
    assert second.encrypted_envelope.statistics()["replayed"] == 4
    assert first.encrypted_envelope.statistics()["own packet"] == 4


@pytest.mark.parametrize("kind", ["body", "token", "message"])
def test_another_cluster_with_the_same_key_is_not_heard(kind: str) -> None:
    (first, _), datagrams = kinds_of_datagrams()
    same = Sealed(small_configuration(*ADDRESSES[:2], local=ADDRESSES[1], totem=QUICK), number=1)
    other = Sealed(replace(same.node.configuration, cluster_name="another"), number=2)
    for node in (same, other):
        node.node.start(node.now)
        node.sent.clear()
        node.encrypted_envelope.open(b"", first.address, node.now)
    changes_nothing(other, datagrams[kind], first.address)
    assert other.encrypted_envelope.statistics()["forged or damaged"] == 1
    same.encrypted_envelope.open(datagrams[kind], first.address, same.now)
    assert len(same.sent) == 1, "a node of the same cluster asks who that is"


def test_a_rejection_is_forgotten_once_its_sender_is_a_member() -> None:
    first, second, _ = nodes()
    for nodeid in (2, 3):
        first.encrypted_envelope.seal.on_refused(nodeid, refused(Reason.STALE, "is outdated", "wait"))
    started(first, second).run(2.0)
    assert list(first.encrypted_envelope.refusals) == [3]


@pytest.mark.parametrize("late", range(3))
@pytest.mark.parametrize("alone_s", [0.1, 0.35, 0.6, 0.85])
def test_rings_merge_as_soon_as_their_nodes_have_admitted_each_other(late: int, alone_s: float) -> None:
    """[MEM-17]"""
    three = nodes()
    newcomer = three.pop(late)
    ring, alone = started(*three), started(newcomer)
    ring.run(2.0)
    alone.run(2.0)
    ring.run(alone_s)
    alone.run(alone_s)
    # Its joins are long gone when the handshake begins.
    newcomer.encrypted_envelope.start(newcomer.now)
    Wire(*three, newcomer).run(0.05)
    assert [members_of(node) for node in (*three, newcomer)] == [(1, 2, 3)] * 3
