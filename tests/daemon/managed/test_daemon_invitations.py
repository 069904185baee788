"""Tickets and the join port, with a fake clock."""

import socket
from collections.abc import Callable
from pathlib import Path
from typing import cast

import pytest
import trio

from totemd.daemon.managed import invitations
from totemd.daemon.managed.invitations import Invitations
from totemd.daemon.managed.join_server import ProposeJoinChange
from totemd.errors import OperatorError
from totemd.managed.join.issued_tickets import ALL, Tickets
from totemd_lab.network.reservations import reserve_port

pytestmark = pytest.mark.realtime

HOUR = 3600


class Place:
    """One member, whose clock is `now`."""

    def __init__(self, directory: Path) -> None:
        self.port = reserve_port()
        self.now = 1_000_000
        self.logged: list[str] = []
        self.invitations = Invitations(
            directory,
            where=lambda: ("127.0.0.1", self.port),
            new_sponsor=lambda tickets, fingerprint: pytest.fail("nobody came"),
            carry=cast("ProposeJoinChange", None),
            log=lambda level, text: self.logged.append(f"{level}: {text}"),
            unix_now=lambda: self.now,
        )

    async def invite(self, ttl_s: int = HOUR) -> str:
        return (await self.invitations.invite("sea", ttl_s, None, 1)).ident

    @property
    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    async def wait(self, condition: Callable[[], bool]) -> None:
        with trio.fail_after(10):
            while not condition():
                await trio.sleep(0.01)


def test_a_forward_clock_step_causes_no_error(tmp_path: Path) -> None:
    """After the step all tickets have expired, but the port is still bound."""

    async def main() -> None:
        place = Place(tmp_path)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(place.invitations.run)
            await place.invite()
            await place.wait(lambda: place.listens)
            place.now += 2 * HOUR
            await place.invite()
            await place.wait(lambda: place.listens)
            assert not [line for line in place.logged if line.startswith("err")]
            nursery.cancel_scope.cancel()

    trio.run(main)


def test_the_port_opens_again_when_the_clock_is_corrected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("totemd.daemon.managed.invitations.EXPIRY_CHECK_S", 0.01)

    async def main() -> None:
        place = Place(tmp_path)
        await place.invite()
        place.now += 1000 * HOUR
        async with trio.open_nursery() as nursery:
            nursery.start_soon(place.invitations.run)
            await trio.sleep(0.05)
            assert not place.listens
            place.now -= 1000 * HOUR
            await place.wait(lambda: place.listens)
            nursery.cancel_scope.cancel()

    trio.run(main)


def test_the_port_is_closed_when_the_last_ticket_is_revoked(tmp_path: Path) -> None:
    async def main() -> None:
        place = Place(tmp_path)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(place.invitations.run)
            first, second = await place.invite(), await place.invite()
            await place.wait(lambda: place.listens)
            assert [ticket.ident for ticket in await place.invitations.revoke(first)] == [first]
            await trio.sleep(0.1)
            assert place.listens
            with pytest.raises(OperatorError, match='did not issue ticket "00000000"'):
                await place.invitations.revoke("00000000")
            assert [ticket.ident for ticket in await place.invitations.revoke(ALL)] == [second]
            await place.wait(lambda: not place.listens)
            assert await place.invitations.revoke(ALL) == []
            nursery.cancel_scope.cancel()
        kept = Tickets.parse((tmp_path / "tickets").read_bytes())
        assert {ticket.state(place.now) for ticket in kept.all()} == {"revoked"}

    trio.run(main)


def test_issuing_a_ticket_fails_if_the_port_is_in_use(tmp_path: Path) -> None:
    async def main() -> None:
        place = Place(tmp_path)
        with socket.create_server(("127.0.0.1", place.port)), pytest.raises(OperatorError, match="is the port in use"):
            await place.invite()

    trio.run(main)


def test_a_port_that_stays_in_use_is_logged_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another program holds the port after a restart, and tickets are valid for days."""
    monkeypatch.setattr(invitations, "LISTEN_AGAIN_S", 0.01)

    async def main() -> None:
        place = Place(tmp_path)
        await place.invite()
        async with trio.open_nursery() as nursery:
            with socket.create_server(("127.0.0.1", place.port)):
                nursery.start_soon(place.invitations.run)
                await trio.sleep(0.3)
            await place.wait(lambda: place.listens)
            nursery.cancel_scope.cancel()
        assert sum("is the port in use" in line for line in place.logged) == 1

    trio.run(main)


def test_tickets_name_the_port_that_is_listening(tmp_path: Path) -> None:
    """This holds even if the configured port has changed, so that both tickets work."""

    async def main() -> None:
        place = Place(tmp_path)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(place.invitations.run)
            await place.invite()
            await place.wait(lambda: place.listens)
            before, place.port = place.port, place.port - 1
            ticket = await place.invitations.invite("sea", HOUR, None, 1)
            assert ticket.contacts == (("127.0.0.1", before),)
            nursery.cancel_scope.cancel()

    trio.run(main)


def test_cluster_name_may_exceed_the_certificate_name_limit(tmp_path: Path) -> None:
    """X.509 limits a name to 64 bytes; a longer cluster name used to crash the daemon."""
    ticket = trio.run(Place(tmp_path).invitations.invite, 40 * "ж", HOUR, None, 1)
    assert ticket.cluster == 40 * "ж"


def test_concurrent_ticket_requests_all_succeed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No other request tries to bind the port while the first one is opening it."""
    listen = trio.open_tcp_listeners

    async def listen_slowly(port: int, *, host: str, backlog: int) -> list[trio.SocketListener]:
        listeners = await listen(port, host=host, backlog=backlog)
        await trio.sleep(0.05)
        return listeners

    monkeypatch.setattr(trio, "open_tcp_listeners", listen_slowly)

    async def main() -> None:
        place = Place(tmp_path)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(place.invitations.run)
            async with trio.open_nursery() as asking:
                for _ in range(3):
                    asking.start_soon(place.invite)
            await place.wait(lambda: place.listens)
            assert [line for line in place.logged if line.startswith("err")] == []
            nursery.cancel_scope.cancel()

    trio.run(main)
