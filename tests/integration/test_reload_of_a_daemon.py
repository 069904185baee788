"""Real daemons and commands put changed settings in force. tests/config/test_reload_effects.py has the full table."""

import gc
import re
import socket
import time

import pytest
import trio

from totemd.daemon import main
from totemd.host.logs import Logger
from totemd.managed.join.ticket import parse_ticket
from totemd.node.voting import BOUND_FILE
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback.cluster import managed_cluster, ticket
from totemd_lab.network.reservations import reserve_port
from totemd_lab.waiting import wait_for
from worlds.reloading_world import edited
from worlds.small_configuration import small_configuration

pytestmark = [pytest.mark.realtime, pytest.mark.forked]


@pytest.fixture(params=["reload", "config set"])
def ring(request, make_loopback, tmp_path):
    """Yield three nodes, and a function that changes a setting on all of them."""
    if request.param == "config set":
        with managed_cluster(tmp_path, token_ms=1000) as lab:
            yield lab, lambda key, value: lab.nodes[0].run("config", "set", key, str(value))
        return
    lab = make_loopback(3, RingSettings("udpu", token_ms=1000, token_coefficient_ms=0))
    lab.start()
    lab.wait_formed()

    def reload(key, value):
        for node in lab.nodes:
            node.config.write_text(edited(node.config.read_text(), {key: value}))
        with lab.nodes[0].client() as client:
            client.reload()

    yield lab, reload


def test_a_raised_timeout_covers_a_stall_that_follows_at_once(ring):
    lab, change = ring
    before = lab.nodes[0].status()["ring"]
    change("totem.silence", 15_000)
    lab.nodes[2].pause()
    # Twice the token and consensus timeouts, which a stalled daemon gets in any case.
    time.sleep(4.4)
    lab.nodes[2].resume()
    for status in [node.status() for node in lab.nodes]:
        assert (status["ring"], status["quorate"]) == (before, True)


def test_a_reload_warns_if_its_timeout_is_not_in_force(make_loopback):
    lab = make_loopback(2, RingSettings("udpu", token_ms=1000))
    lab.start()
    lab.wait_formed()
    first, second = lab.nodes
    assert not first.ctl("reload").stderr
    bound = second.state / BOUND_FILE
    bound.unlink()
    bound.mkdir()
    first.config.write_text(edited(first.config.read_text(), {"totem.silence": 15_000}))
    assert "not in force" in first.ctl("reload").stderr
    assert first.status()["failure_timeout"]["ring_seconds"] == 1


def test_later_log_lines_follow_the_changed_settings(ring):
    lab, change = ring

    def has_time(node):
        return bool(re.search(r"\d\d:\d\d:\d\d", node.log_text().splitlines()[-1]))

    assert all(map(has_time, lab.nodes))
    change("logging.timestamp", "off")
    change("totem.join", 60)
    wait_for("the last lines have no time", lambda: not any(map(has_time, lab.nodes)), 10)


def test_the_next_ticket_uses_a_changed_join_port(tmp_path):
    with managed_cluster(tmp_path, 1) as lab:
        (node,) = lab.nodes
        port = reserve_port()
        node.run("config", "set", "totem.join_port", str(port))
        assert parse_ticket(ticket(node)).contacts == ((node.address, port),)
        socket.create_connection((node.address, port), 5).close()


@pytest.mark.trio
async def test_a_reloaded_downcheck_sets_how_often_a_lost_address_is_checked(tmp_path, nursery, monkeypatch):
    checks = []
    monkeypatch.setattr(gc, "freeze", lambda: None)
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    monkeypatch.setattr(main, "address_is_up", lambda transport: bool(checks.append(transport)))
    interface = f"mcastport: {reserve_port()}"
    slow, fast = (small_configuration("127.0.0.1", totem=f"downcheck: {ms}", interface=interface) for ms in (1000, 30))
    logger = Logger(slow.logging)
    daemon = main.Daemon(
        slow, state_dir=tmp_path / "state", run_dir=tmp_path / "run", logger=logger, read_configuration=lambda: fast
    )
    nursery.start_soon(daemon.run)
    with trio.fail_after(10):
        while not checks:
            await trio.sleep(0.05)
    await trio.sleep(0.5)
    assert len(checks) < 5
    daemon._node.request_reload(lambda error: None)
    # At the old rate, this would take twenty seconds.
    with trio.fail_after(8):
        while len(checks) < 40:
            await trio.sleep(0.05)
    logger.close()
