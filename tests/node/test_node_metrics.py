"""The metrics list covers all counters, and the outputs derived from it agree with it."""

from collections.abc import Mapping
from dataclasses import fields, replace

import pytest

from totemd.config.model import CmapType
from totemd.groups.layer import GroupsStats
from totemd.node import Node
from totemd.node.reporting.metrics import METRICS, MetricKind
from totemd.sync.engine import SyncStats
from totemd.totem.stats import RingStats
from worlds.small_configuration import small_configuration

NAMED_ANEW = {"ring.gather_causes": "ring.gather_cause"}


@pytest.fixture
def node() -> Node:
    """A node that has been in a single-node ring since time 110."""
    configuration = small_configuration("10.0.0.1", "10.0.0.2")
    effects: list[object] = []
    node = Node(
        configuration,
        stored_ring_seq=0,
        incarnation="a1",
        own_uid=0,
        random=lambda: 0.5,
        emit=effects.append,
        now=100.0,
    )
    node.start(100.0)
    run(node, 110.0)
    return node


def run(node: Node, end: float) -> None:
    while node.next_deadline() <= end:
        node.handle_timer(max(node.now, node.next_deadline()))
    node.handle_timer(end)


def test_every_counter_is_in_the_metric_list() -> None:
    counted = {
        f"{section}.{field.name}"
        for section, stats in (("ring", RingStats), ("groups", GroupsStats), ("sync", SyncStats))
        for field in fields(stats)
    }
    names = [metric.name for metric in METRICS]
    assert len(names) == len(set(names))
    assert {NAMED_ANEW.get(name, name) for name in counted} <= set(names)


def test_each_value_has_its_declared_type(node: Node) -> None:
    node.machine_statistics = lambda: {"send_errors": {"Network is down": 2}, "stalls": {"count": 1, "longest_ms": 9.5}}
    for metric in METRICS:
        value = metric.read(node)
        assert metric.help
        if metric.by:
            assert value is None or (isinstance(value, Mapping) and all(type(count) is int for count in value.values()))
        elif metric.kind is MetricKind.STATE:
            assert isinstance(value, str)
        elif metric.kind is MetricKind.COUNTER:
            assert type(value) is int
        else:
            assert isinstance(value, int | float)
    stats = node.stats()
    assert stats["send_errors"] == {"Network is down": 2}
    assert stats["stalls"] == {"count": 1, "longest_ms": 9.5}


def test_gathers_are_counted_by_cause(node: Node) -> None:
    ring = node.stats()["ring"]
    assert isinstance(ring, dict)
    assert ring["gather_cause.started"] == 1
    assert sum(count for name, count in ring.items() if name.startswith("gather_cause.")) == ring["gather_entered"]


def test_token_age_is_unaffected_by_a_timeout_change(node: Node) -> None:
    key = "stats.srp.time_since_token_last_received"
    age = node.cmap.statistics.get(key)
    assert age.type is CmapType.U64
    totem = node.configuration.totem
    node.ring.set_parameters(replace(totem, token_timeout_s=totem.token_timeout_s + 100))
    assert node.cmap.statistics.get(key) == age
