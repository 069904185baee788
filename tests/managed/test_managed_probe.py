"""Join probes verify every path between the joiner and the members, or report it as broken.

Forged, misdirected or flooded probes cost nothing and get no reply.
"""

from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from totemd.managed.join.probe import (
    ANSWER,
    ANSWERS_PER_S,
    ASK_ECHO,
    ASK_MULTICAST,
    ASK_UNICAST,
    PROBE_SIZE_MIN,
    Probe,
    ProbeOrder,
    Prober,
    Responder,
    answer_proof,
    parse_probe,
    probe_key,
    targets,
)

CLUSTER = b"c" * 16
SECRET = b"s" * 32
OWN = "192.0.2.9"
NODES = ((1, "hake", "192.0.2.1"), (2, None, "192.0.2.2"), (3, "tope", "192.0.2.3"))


def order(group: str | None = "239.192.1.1", probe_id: bytes = b"p" * 16) -> ProbeOrder:
    return ProbeOrder(probe_id, probe_key(SECRET, CLUSTER, probe_id), 5405, group, 1, 1452, targets(NODES))


def responders(secret: bytes = SECRET, cluster: bytes = CLUSTER) -> dict[str, Responder]:
    return {address: Responder(nodeid, cluster, lambda: [b"o" * 32, secret]) for nodeid, _, address in NODES}


def deliver(prober: Prober, members: dict[str, Responder], lost: set[tuple[str, str]]) -> None:
    """Run one probe round. `lost` holds the (from, to) pairs to drop; "group" is the multicast address."""
    for target, data in prober.due():
        reached = list(members) if target is None else [target]
        for address in reached:
            if (OWN, target or "group") in lost or ((OWN, address) in lost and target is not None):
                continue
            answer = members[address].answer(data, 0.0)
            if answer is None:
                continue
            where, reply, link = answer
            assert link == 0
            assert len(reply) == len(data), "no amplification"
            if (address, where or "group") not in lost:
                prober.receive(reply)


def test_all_paths_are_proven_in_one_round() -> None:
    prober = Prober(order(), OWN)
    assert not prober.complete
    deliver(prober, responders(), set())
    assert prober.complete
    assert prober.problems() == []
    assert prober.due() == []


def test_replies_carry_proofs_that_only_members_can_compute() -> None:
    prober = Prober(order(), OWN)
    deliver(prober, responders(), set())
    ways = [(nodeid, asked) for nodeid, _, _ in NODES for asked in (ASK_UNICAST, ASK_MULTICAST, ASK_ECHO)]
    right = {(*way, answer_proof(SECRET, CLUSTER, b"p" * 16, way, OWN)) for way in ways}
    assert set(prober.proofs()) == right
    assert len({proof for _, _, proof in right}) == len(ways)
    # The proofs are bound to the address and the probe, and cannot be derived from the probe key.
    assert not right & {(*way, answer_proof(SECRET, CLUSTER, b"p" * 16, way, "192.0.2.8")) for way in ways}
    assert not right & {(*way, answer_proof(SECRET, CLUSTER, b"q" * 16, way, OWN)) for way in ways}
    assert not right & {(*way, answer_proof(order().key, CLUSTER, b"p" * 16, way, OWN)) for way in ways}


def test_without_multicast_only_unicast_paths_count() -> None:
    prober = Prober(order(group=None), OWN)
    assert all(target is not None for target, _ in prober.due())
    deliver(prober, responders(), set())
    assert prober.complete


@pytest.mark.parametrize(
    ("lost", "told"),
    [
        ({(OWN, "192.0.2.2")}, None),
        ({(OWN, "group")}, "multicasts from 192.0.2.9 to 239.192.1.1 port 5405 do not reach"),
        ({("192.0.2.2", "group")}, "multicasts from 2 (192.0.2.2) to 239.192.1.1 port 5405 do not reach 192.0.2.9"),
        ({(OWN, "group"), ("192.0.2.2", "group")}, "pass neither way between 2 (192.0.2.2) and 192.0.2.9"),
        (
            {(OWN, "192.0.2.2"), ("192.0.2.2", OWN), ("192.0.2.2", "group")},
            "2 (192.0.2.2) and 192.0.2.9 cannot reach each other by UDP",
        ),
    ],
)
def test_missing_paths_are_named(lost: set[tuple[str, str]], told: str | None) -> None:
    prober = Prober(order(), OWN)
    for _ in range(3):
        deliver(prober, responders(), lost)
    assert not prober.complete
    problems = prober.problems()
    if told is not None:
        assert any(told in problem for problem in problems)
    assert any("192.0.2.2" in problem for problem in problems)


def test_a_lost_probe_is_retried() -> None:
    prober = Prober(order(), OWN)
    deliver(prober, responders(), {(OWN, "group"), (OWN, "192.0.2.1")})
    assert not prober.complete
    deliver(prober, responders(), set())
    assert prober.complete


@pytest.mark.parametrize(
    "members", [responders(secret=b"x" * 32), responders(cluster=b"d" * 16)], ids=["other key", "other cluster"]
)
def test_unauthenticated_probes_get_no_reply(members: dict[str, Responder]) -> None:
    prober = Prober(order(), OWN)
    deliver(prober, members, set())
    assert len(prober.problems()) == len(NODES)


def test_answers_go_to_the_joiner_alone() -> None:
    """Replies ignore the datagram's source address, which prevents reflection attacks."""
    key = order().key
    responder = responders()["192.0.2.1"]
    assert responder.answer(Probe(ASK_UNICAST, 0, b"p" * 16, 1, OWN).to_bytes(key, 100), 0.0) is not None
    answered = responder.answer(Probe(ASK_MULTICAST, 0, b"p" * 16, 0, OWN).to_bytes(key, 100), 0.0)
    assert answered is not None
    assert answered[0] == OWN
    answered = responder.answer(Probe(ASK_ECHO, 0, b"p" * 16, 1, OWN).to_bytes(key, 100), 0.0)
    assert answered is not None
    assert answered[0] is None
    # Replies, and probes for other members, are not answered. This prevents packet loops between two members.
    assert responder.answer(Probe(ASK_UNICAST, 0, b"p" * 16, 2, OWN).to_bytes(key, 100), 0.0) is None
    assert responder.answer(Probe(ANSWER, ASK_UNICAST, b"p" * 16, 1, OWN).to_bytes(key, 100), 0.0) is None


def test_answers_to_another_probe_or_address_prove_nothing() -> None:
    other = b"q" * 16
    for probe_id, address in ((other, OWN), (b"p" * 16, "192.0.2.8")):
        prober = Prober(order(), OWN)
        answer = Probe(ANSWER, ASK_UNICAST, probe_id, 1, address)
        prober.receive(answer.to_bytes(probe_key(SECRET, CLUSTER, probe_id), 100))
        assert len(prober.problems()) == len(NODES)
        assert len(prober.due()) == 2 * len(NODES) + 1


def test_every_flipped_bit_is_noticed() -> None:
    data = Probe(ASK_UNICAST, 0, b"p" * 16, 1, OWN).to_bytes(order().key, PROBE_SIZE_MIN)
    responder = Responder(1, CLUSTER, lambda: [SECRET])
    for bit in range(8 * len(data)):
        changed = bytearray(data)
        changed[bit // 8] ^= 1 << bit % 8
        assert responder.answer(bytes(changed), float(bit)) is None
    for size in range(len(data)):
        assert responder.answer(data[:size], 1e4 + size) is None
    assert responder.answer(data, 1e6) is not None


@given(st.binary(max_size=200).map(lambda tail: b"TPRB" + tail) | st.binary(max_size=200))
@settings(max_examples=60)
def test_arbitrary_bytes_are_not_a_probe(data: bytes) -> None:
    assert parse_probe(data, lambda probe_id: [order().key]) is None


def test_flood_processing_is_rate_limited() -> None:
    looked: list[int] = []

    def secrets() -> Iterator[bytes]:
        looked.append(1)
        return iter([SECRET])

    responder = Responder(1, CLUSTER, secrets)
    forged = Probe(ASK_UNICAST, 0, b"p" * 16, 1, OWN).to_bytes(b"k" * 32, 1400)
    for number in range(20_000):
        assert responder.answer(forged, number / 20_000) is None
    assert len(looked) <= 2 * ANSWERS_PER_S + 1
    good = Probe(ASK_UNICAST, 0, b"p" * 16, 1, OWN).to_bytes(order().key, 1400)
    assert responder.answer(good, 2.0) is not None


def test_ipv6() -> None:
    key = order().key
    data = Probe(ASK_UNICAST, 0, b"p" * 16, 1, "2001:db8::9").to_bytes(key, 100)
    answer = Responder(1, CLUSTER, lambda: [SECRET]).answer(data, 0.0)
    assert answer is not None
    assert answer[0] == "2001:db8::9"
