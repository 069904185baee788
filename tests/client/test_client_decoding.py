"""Replies are decoded from the record definitions, so a new field needs no decoding code."""

import json
from argparse import Namespace
from dataclasses import fields

import pytest

from fake_daemon import STATUS, FakeDaemon
from totemd.cli import commands_ring
from totemd.client import ProtocolError, Status, Votes, blocking, records
from totemd.client._decoding import decode
from totemd.ids import NO_RING
from totemd.record import record
from worlds.node_world import World

pytestmark = [pytest.mark.realtime, pytest.mark.libraries, pytest.mark.compiled]


@record
class Sensor:
    name: str
    celsius: float | None


@record
class ExtendedStatus(Status):
    sensors: tuple[Sensor, ...] = ()


@pytest.fixture(scope="module")
def node_status():
    world = World(1)
    world.start(1)
    world.run(2.0)
    return world.lives[1].node.status()


def test_the_daemon_supplies_exactly_the_fields_of_status(node_status):
    assert set(node_status) == {field.name for field in fields(Status)}


@pytest.mark.parametrize(
    ("definition", "added", "printed"),
    [
        (ExtendedStatus, {"sensors": [{"name": "cpu", "celsius": 40}]}, [{"name": "cpu", "celsius": 40.0}]),
        (ExtendedStatus, {}, []),
        (Status, {"sensors": [{"name": "cpu"}]}, None),
    ],
    ids=["same version", "older daemon", "older client"],
)
def test_a_new_status_field_reaches_the_json_output(
    node_status, definition, added, printed, tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr(records, "Status", definition)
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("status", node_status | added)
        monkeypatch.setattr(commands_ring, "connect", lambda _: blocking.connect(daemon.path))
        commands_ring.status(Namespace(json=True, socket=str(daemon.path)))
    assert json.loads(capsys.readouterr().out).get("sensors") == printed


@pytest.mark.parametrize("others", [{}, dict.fromkeys(field.name for field in fields(Status))], ids=["missing", "nil"])
def test_absent_keys_get_empty_values(others):
    status = records.decode_status(others | {"nodeid": 1, "quorate": False})
    assert status == Status("", 1, "", "", "", None, "", False, None, False, Votes(0, 0, 0, 0), (), (), None)


def test_values_are_normalized():
    status = records.decode_status(STATUS | {"provider": "", "last_change": {"time_ago_s": 4}})
    assert status.provider is None
    assert status.last_change.ring == NO_RING
    assert type(status.last_change.time_ago_s) is float
    message = {"group": "g", "nodeid": 1, "pid": 2, "data": "x"}
    assert records.decode_delivered(message) == records.Delivered(b"g", 1, 2, b"x")


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ({"nodeid": None}, "Status.nodeid is missing, expected int"),
        ({"nodeid": True}, "Status.nodeid has type bool, expected int"),
        ({"ring": 5}, "Status.ring has type int, expected a map"),
        ({"flags": "Quorate"}, "Status.flags has type str, expected a list"),
        ({"excluded_by": ["2"]}, "an item of Status.excluded_by has type str, expected int"),
        ({"members": [{"nodeid": 1}]}, "Member.votes is missing, expected int"),
    ],
)
def test_errors_name_the_field(damage, message):
    with pytest.raises(ProtocolError, match=message):
        records.decode_status(STATUS | damage)


def test_a_required_string_must_be_sent():
    with pytest.raises(ProtocolError, match="incarnation is missing"):
        records.decode_welcome({"nodeid": 1})


def test_an_unsupported_field_type_is_reported_even_if_the_key_is_absent():
    @record
    class Unsupported:
        nodes: frozenset[int] = frozenset()

    with pytest.raises(TypeError, match=r"cannot decode the reply field Unsupported\.nodes"):
        decode(Unsupported, {})
