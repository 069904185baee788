"""A token visit keeps the order under any load, frees confirmed messages, and tolerates any field values."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from totemd.wire.packets import OrfToken, decode_packet, encode_orf_token
from worlds.ring_twins import SENDS


@given(seed=st.integers(0, 1 << 32), nodes=st.integers(2, 4), loss=st.sampled_from([0.0, 0.0, 0.2]), sends=SENDS)
@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_bursts_are_delivered_in_one_order_and_then_freed(
    make_cluster: Any, seed: int, nodes: int, loss: float, sends: list[tuple[int, int, bool, int]]
) -> None:
    cluster = make_cluster(nodes, seed=seed)
    cluster.start()
    assert cluster.run(30.0, cluster.formed)
    cluster.run(0.005)
    cluster.loss = loss
    accepted = 0
    for nodeid, packets, safe, pause_ms in sends:
        for _ in range(packets):
            accepted += cluster.members[(nodeid - 1) % nodes + 1].send(b"%d" % accepted, safe=safe)
        cluster.run(pause_ms / 1000)
    cluster.loss = 0.0
    cluster.run(2.0)
    order = cluster.members[1].messages
    assert sorted(int(payload) for _, payload in order) == list(range(accepted))
    for member in cluster.members.values():
        assert member.messages == order
        assert not member.ring.core.ordering.window.items


TOKEN_FIELDS = ("sender", "target", "seq", "token_seq", "aru", "aru_addr", "backlog", "fcc", "retrans_flg")


@pytest.mark.slow
@pytest.mark.gate
@given(
    data=st.data(),
    changes=st.dictionaries(
        st.sampled_from(TOKEN_FIELDS), st.integers(-3, 3) | st.integers(0, (1 << 31) - 1), max_size=3
    ),
    tail=st.sampled_from([b"", b"", b"", b"x"]),
)
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_a_forged_token_does_not_stop_the_ring(
    make_cluster: Any, data: st.DataObject, changes: dict[str, int], tail: bytes
) -> None:
    cluster = make_cluster(3, seed=data.draw(st.integers(0, 20)))
    cluster.start()
    assert cluster.run(30.0, cluster.formed)
    cluster.members[1].send(b"one")
    cluster.run(0.002)
    core = cluster.members[2].ring.core
    copied = core.ordering.token_copy
    assert copied is not None
    token = decode_packet(copied[1])
    assert isinstance(token, OrfToken)
    forged = replace(token, sender=1, token_seq=token.token_seq + 2)
    values: dict[str, Any] = {}
    for name, change in changes.items():
        values[name] = change if change > 3 else max(0, getattr(forged, name) + change)
    cluster.members[2].ring.receive(decode_packet(encode_orf_token(replace(forged, **values)) + tail), cluster.now)
    cluster.perform(cluster.members[2])
    cluster.run(0.05)
    assert cluster.run(30.0, cluster.formed)
    cluster.members[3].send(b"last")
    assert cluster.run(30.0, lambda: all((3, b"last") in member.messages for member in cluster.members.values()))
