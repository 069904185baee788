"""What a standby concludes from the owner's ports and from its own sockets and routes."""

import os
import socket

import pytest

from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.reports import Caveat, Listener
from totemd.ha.runner.audits import reachability, survey
from totemd.ha.runner.audits.survey import CONFIRMATIONS, Subject, Survey, client_ports, taken_ports
from totemd.record import replace

IP = "192.0.2.10"


def standby(*listeners, **resources):
    return Subject(Resources(("a.service",), **resources), owner=1, listeners=tuple(Listener(*x) for x in listeners))


@pytest.mark.parametrize(
    ("wanted", "other", "taken"),
    [
        ("0.0.0.0", "127.0.0.1", True),
        (IP, "0.0.0.0", True),
        ("::1", "::", True),
        ("127.0.0.1", "127.0.0.1", True),
        (IP, "192.0.2.2", False),
        ("0.0.0.0", "::", False),
    ],
)
def test_only_overlapping_addresses_conflict(wanted, other, taken):
    assert bool(taken_ports(standby((wanted, 80)), [(other, 80, 1)])) == taken
    assert not taken_ports(standby((wanted, 80)), [(other, 81, 1)])
    assert not taken_ports(standby((wanted, 80), shared=("a.socket",)), [(other, 80, 1)])


def test_a_standby_tries_only_ports_that_clients_can_use():
    listeners = ("0.0.0.0", 443), (IP, 80), ("127.0.0.1", 81), ("::", 82), (IP, 1 << 20)
    assert client_ports(standby(*listeners), IP, 4) == [80, 443]
    assert client_ports(standby(*listeners, check="http://localhost:81/"), IP, 4) == [80, 443]
    assert client_ports(standby(*listeners, check=f"https://{IP}/"), IP, 4) == [443]


def test_a_warning_needs_confirmation_and_ends_with_the_fault():
    examiner = Survey()
    with socket.create_server(("127.0.0.1", 0)) as other:
        subjects = {"a": standby(other.getsockname())}
        counts = [len(examiner.examine(subjects)["a"][1]) for _ in range(CONFIRMATIONS)]
    assert counts == [0] * (CONFIRMATIONS - 1) + [1]
    assert not examiner.examine(subjects)["a"][1]


@pytest.mark.parametrize(
    ("here", "elsewhere", "expected"),
    [({6}, {4, 6}, ["no-gateway:ipv4"]), ({4}, {4, 6}, []), (set(), set(), [])],
)
def test_a_default_route_is_missed_only_if_another_node_has_one(monkeypatch, here, elsewhere, expected):
    monkeypatch.setattr(reachability, "default_routes", lambda: here)
    examiner, subjects = Survey(), {"a": Subject(Resources(addresses=(f"{IP}/24",)), default_routes=elsewhere)}
    results = [examiner.examine(subjects) for _ in range(CONFIRMATIONS)]
    assert [caveat.id for caveat in results[-1]["a"][1]] == expected


def test_an_ephemeral_port_is_reported_only_if_it_is_checked(monkeypatch):
    monkeypatch.setattr(survey.cgroups, "find", lambda units: dict.fromkeys(["cgroup"], "a.service"))
    monkeypatch.setattr(survey, "cgroup_processes", lambda cgroup: {os.getpid()})
    with socket.create_server(("127.0.0.1", 0)) as checked, socket.create_server(("127.0.0.1", 0)):
        port = checked.getsockname()[1]
        subject = Subject(Resources(check=f"tcp://127.0.0.1:{port}"), units=("a.service",))
        assert Survey().examine({"a": subject})["a"][0].listeners == (Listener("127.0.0.1", port),)


def test_the_server_does_not_see_the_probe():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        failures = reachability.closed_ports([server.getsockname(), closed.getsockname()])
        assert failures == {closed.getsockname(): "Connection refused"}
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def floating(count, network="10.0"):
    addresses = [f"{network}.0.{number + 1}/16" for number in range(count)]
    return {address: Subject(Resources(addresses=(address,)), owner=1, standbys=31) for address in addresses}


def test_a_standby_tries_its_share_of_each_subnet_in_turn_and_what_others_doubt(monkeypatch):
    tried = []
    monkeypatch.setattr(survey, "_try_addresses", lambda due: (tried.extend(due) or {}, set()))
    subjects = floating(16) | floating(1, "10.1")
    subjects["doubted"] = replace(subjects["10.0.0.1/16"], is_doubted=True)
    examiner = Survey()
    for _ in range(2 * 16):
        examiner.examine(subjects)
    assert [tried.count(name) for name in subjects] == [1] * 16 + [16, 16]


def test_a_standby_that_is_cut_off_says_so_for_all_services_without_delay(monkeypatch):
    fault = Caveat("cut-off:ip", "")
    monkeypatch.setattr(survey, "_try_addresses", lambda due: ({name: [fault] for name in due}, set()))
    examiner = Survey()
    subjects = floating(50)
    results = [examiner.examine(subjects) for _ in range(CONFIRMATIONS)]
    assert [warnings for _, warnings in results[-1].values()] == [(fault,)] * 50
