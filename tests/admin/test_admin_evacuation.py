"""The drain that moves services off a node ends with that node's removal, although the ring changes meanwhile."""

from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from totemd.admin.nodes import evacuation
from totemd.client.errors import ConnectionLost, Refused
from totemd.ha.core.model.definitions import Policy


@pytest.mark.parametrize("failures", [0, 1, 5, 1000])
@pytest.mark.parametrize("error", [None, Refused("no_quorum", "read-only"), ConnectionLost("closed")])
def test_the_drain_ends_or_the_user_is_told(monkeypatch, error, failures):
    clock, drained, warnings = [0], set(), []
    view = Mock(present={"tope": 3}, snapshot=Mock(definitions={}), ring=Mock(nodeid=1, quorate=True))
    view.snapshot.policy = Policy()
    view.owned_by.return_value = ["web"]
    view.service.return_value = Mock(has_guests=False, timers=())

    def sleep(_):
        clock[0] += 1
        view.ring.quorate = bool(error) or clock[0] >= failures

    def undrain(nodeid):
        if clock[0] < failures:
            raise error
        drained.remove(nodeid)

    admin = Mock(view=lambda: view, wait=lambda *_: view, undrain=undrain)
    admin.drain = lambda nodeid, manner: drained.add(nodeid) or MagicMock(changed=True)
    monkeypatch.setattr(evacuation, "time", SimpleNamespace(monotonic=lambda: clock[0], sleep=sleep))
    monkeypatch.setattr(evacuation, "_inspect", lambda _: (admin, view))
    monkeypatch.setattr(evacuation, "find_node", lambda *_: Mock(local=False, nodeid=3))
    with evacuation.evacuated(Mock(warn=warnings.append), "tope", 60, moves=True):
        assert drained == {3}
        view.ring.quorate = bool(error) or not failures
    gives_up = failures > evacuation.UNDRAIN_S
    assert bool(drained) == gives_up
    assert ["totemctl node undrain 3" in text for text in warnings] == [True] * gives_up
