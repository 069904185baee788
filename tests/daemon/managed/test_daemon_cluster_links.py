"""Changing a managed cluster's links while the running ring differs from the configuration."""

from types import SimpleNamespace

import pytest
import trio

from totemd.config.reload import compare
from totemd.daemon.managed.cluster import ClusterFront
from totemd.errors import OperatorError
from totemd.managed.editing.links import plan_link, without_link
from totemd.node.links.envelope import Plain
from totemd.services.changes.api import Outcome
from worlds.joining_world import cluster, loaded

pytestmark = pytest.mark.realtime

SECOND = (1, "198.51.100.1")


def front(text, members, sealing, envelope=None):
    """Return a ClusterFront on a stub node."""
    made = ClusterFront.__new__(ClusterFront)
    made._node = SimpleNamespace(
        configuration=loaded(text),
        nodeid=1,
        quorum=SimpleNamespace(membership=SimpleNamespace(members=members)),
        encrypted_envelope=sealing,
        envelope=envelope or Plain(),
    )
    made._random_bytes = bytes
    return made


def test_a_removed_member_is_left_out_of_the_link_trial():
    tried = []

    async def problems(trial, name_of):
        tried.append(sorted(trial.addresses))
        return []

    text = cluster(nodes=2)
    made = front(text, (1, 2, 3), SimpleNamespace())
    made._trier = SimpleNamespace(problems=problems)
    plan = plan_link(loaded(text), {"n1": "198.51.100.1", "n2": "198.51.100.2"})
    assert trio.run(made._try, plan) == []
    assert tried == [[1, 2]]


def test_unused_second_link_of_an_unencrypted_ring_can_be_removed():
    """The link was never used, and a warning says so."""
    text = cluster(SECOND, nodes=2).replace("crypto_cipher: aes256", "crypto_cipher: none")
    assert front(text, (1, 2), None)._not_reached_over({0}) == []
    (warning,) = loaded(text).warnings
    assert "uses only its first link" in warning.text


@pytest.mark.parametrize(
    ("gone", "told"), [(2, "no other link currently reaches n2"), (1, "link 1 no longer exists"), (None, "")]
)
def test_concurrent_link_removals_leave_a_working_link(gone, told):
    """Link 0 is down. If a concurrent removal commits first, this removal is validated again."""
    text = cluster(SECOND, (2, "203.0.113.1"), nodes=2)

    def reaches(nodeid, numbers):
        return any(number > 0 or nodeid == 1 for number in numbers)

    made = front(text, (1, 2), None, SimpleNamespace(reaches=reaches))
    made._answer = lambda work, done: done(work)

    async def check_quorum():
        pass

    async def propose(kind, compose, *, who, what):
        compose(SimpleNamespace(text=text))
        changed = compose(SimpleNamespace(text=text if gone is None else without_link(text, gone)))
        return Outcome(True, 7 if "ring2_addr" in changed else 0)

    made._check_quorum = check_quorum
    made._proposer = SimpleNamespace(propose=propose)
    work = []
    made.remove_link(1, False, "somebody", work.append)
    if told:
        with pytest.raises(OperatorError, match=told):
            trio.run(work[0])
    else:
        assert trio.run(work[0]) == {"number": 1, "version": 7}


def test_a_link_address_can_change():
    before = cluster(SECOND, nodes=2)
    plan = compare(loaded(before), loaded(before.replace("198.51.100.2", "198.51.100.77")))
    assert plan.accepted
    assert plan.configuration.node(2).bind_addresses[1] == "198.51.100.77"


def test_port_too_high_for_a_new_link_is_rejected():
    before = cluster(nodes=2).replace("totem {", "totem {\n    interface {\n        mcastport: 65535\n    }", 1)
    after = cluster(SECOND, nodes=2).replace("config_version: 1", "config_version: 2")
    (error,) = compare(loaded(before), loaded(after)).errors
    assert "link 1 would need port 65537" in str(error)
