"""The parts of the service runner that need no systemd: checks, address lifetimes, drop-ins and trusted files."""

import socket
from contextlib import suppress
from math import inf

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from totemd.client.files import FileEntry
from totemd.ha import host_files
from totemd.ha.runner import addresses, checks
from totemd.ha.runner.systemd import Batched
from totemd.ha.trust import root_only


@pytest.mark.trio
@pytest.mark.parametrize(
    ("reply", "cause"),
    [
        (b"HTTP/1.1 200", ""),
        (b"HTTP/1.0 399", ""),
        (b"HTTP/1.1 400", "HTTP status 400"),
        (b"SSH-2.0-test", "the reply to the health check is not an HTTP/1.x response"),
        (b"", "the reply to the health check is not an HTTP/1.x response"),
    ],
)
async def test_an_http_check_reads_the_status(nursery, monkeypatch, reply, cause):
    async def serve(stream):
        assert (await stream.receive_some()).startswith(b"GET /up?a=1 HTTP/1.1\r\nHost: 127.0.0.1:")
        for byte in reply:
            await stream.send_all(bytes([byte]))

    monkeypatch.setattr(checks, "TIMEOUT_S", 60)
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, serve, listeners)
    url = f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}/up?a=1"
    assert await checks.check(url) == (cause and f"the check of {url} failed: {cause}")


@pytest.mark.trio
async def test_checks_of_a_closed_and_of_a_silent_port(monkeypatch):
    monkeypatch.setattr(checks, "TIMEOUT_S", 60)
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{server.getsockname()[1]}"
        assert (await checks.check(f"tcp://{place}")).endswith("Connection refused")
        server.listen()
        assert not await checks.check(f"tcp://{place}")
        monkeypatch.setattr(checks, "TIMEOUT_S", 0.05)
        assert "no reply within" in await checks.check(f"http://{place}/")


@given(st.lists(st.tuples(st.floats(0, 0.2), st.floats(-1, 8) | st.just(inf), st.integers(1, 30))))
def test_an_address_expires_by_its_deadline_but_never_between_two_steps(tmp_path_factory, phases):
    now, expiries = 0.0, []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(addresses, "RUN", tmp_path_factory.mktemp("run"))
        patch.setattr(addresses, "ANNOUNCE_AFTER_S", ())
        patch.setattr(addresses, "interface_addresses", lambda: [(2, bytes([192, 0, 2, 1]), 24)])
        patch.setattr(addresses, "add_address", lambda *given, route: expiries.append(now + given[-1]))
        address = addresses.FloatingAddress("192.0.2.10/24", "")
        address.add(5, now)
        for step_s, left_s, steps in phases:
            deadline = now + left_s
            for _ in range(steps):
                now += step_s
                address.maintain(deadline, now)
                assert now + 0.6 < expiries[-1] <= max(now + 1, deadline - addresses.EXPIRY_DELAY_S) + 1e-6
                assert (expiries[-1] >= addresses.FOREVER) == (deadline == inf)


@pytest.mark.parametrize(
    ("text", "interface", "message"),
    [
        ("192.0.2.1/24", "", "one of the host's own addresses"),
        ("198.51.100.1/24", "", "no network interface is in the subnet"),
        ("2001:db8::1/64", "", "no network interface is in the subnet"),
        ("192.0.2.10/24", "missing7", "there is no network interface missing7"),
    ],
)
def test_an_unusable_address_is_reported_and_never_removed(tmp_path, monkeypatch, text, interface, message):
    monkeypatch.setattr(addresses, "RUN", tmp_path)
    monkeypatch.setattr(addresses, "interface_addresses", lambda: [(2, bytes([192, 0, 2, 1]), 24)])
    monkeypatch.setattr(addresses, "remove_address", lambda *_: pytest.fail("removed a foreign address"))
    address = addresses.FloatingAddress(text, interface)
    assert message in address.problem()
    assert not address.remains()
    address.remove()


def test_only_stale_drop_ins_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(host_files, "UNITS", tmp_path)
    for name in ("web", "web2", "db"):
        assert host_files.install_drop_ins(name, [f"{name}.service"])
        assert not host_files.install_drop_ins(name, [f"{name}.service"])
    (tmp_path / "db.service.d/override.conf").touch()
    assert host_files.remove_drop_ins(["db.service"], ["web"])
    assert {path.parent.stem for path in host_files.drop_ins()} == {"db.service", "web.service"}
    assert host_files.remove_drop_ins()
    assert {path.name for path in tmp_path.rglob("*")} == {"db.service.d", "override.conf"}


@pytest.mark.parametrize("rights", [(0o775, "root"), (0o757, "root"), (0o755, "alice")])
@pytest.mark.parametrize(("exposed", "trusted"), [("/s", ""), ("/s/a", "/s /s/ab"), ("/s/a/f", "/s /s/a /s/ab")])
def test_nothing_at_or_below_an_entry_that_others_can_write_is_trusted(rights, exposed, trusted):
    entries = [
        FileEntry(path, "file", 1, 0, *(rights if path == exposed else (0o755, "root")), "root", 0, 1)
        for path in ("/s", "/s/a", "/s/a/f", "/s/ab")
    ]
    assert [entry.path for entry in root_only(entries)] == trusted.split()


@pytest.mark.trio
async def test_queries_are_merged_but_share_neither_old_results_nor_errors(nursery, autojump_clock):
    async def query(units):
        await trio.sleep(1)
        if "bad" in units:
            raise OSError
        return "".join(sorted(units))

    async def ask(unit, delay_s):
        await trio.sleep(delay_s)
        with suppress(OSError):
            results[unit] = await batched([unit])

    batched, results = Batched(nursery, query), {}
    async with trio.open_nursery() as callers:
        for unit, delay_s in {"a": 0, "b": 0, "c": 0.3, "d": 0.6, "bad": 5, "e": 5}.items():
            callers.start_soon(ask, unit, delay_s)
    assert results == {"a": "ab", "b": "ab", "c": "cd", "d": "cd", "e": "e"}
