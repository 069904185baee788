"""Join tickets: their text form, which is untrusted input, and a member's record of issued tickets."""

import base64
import json

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.daemon.managed.invitations import FILE_SIZE_MAX
from totemd.managed.join.issued_tickets import (
    ALL,
    KEPT_S,
    TICKETS_MAX,
    IssuedTicket,
    Tickets,
    TicketUse,
    TooManyTickets,
)
from totemd.managed.join.ticket import PREFIX, BadTicket, Ticket, parse_ticket, secret_digest

pytestmark = pytest.mark.libraries

TICKET = Ticket((("192.0.2.1", 5406), ("2001:db8::1", 5406)), b"f" * 32, b"s" * 32, "sea", 1_800_000_000, 3)

FIELDS = {"c": [["192.0.2.1", 5406]], "f": b"f" * 32, "s": b"s" * 32, "n": "sea", "e": 1_800_000_000, "v": 1}


def text_of(fields: object) -> str:
    return PREFIX + base64.urlsafe_b64encode(msgpack.packb(fields)).decode().rstrip("=")


def test_a_ticket_round_trips() -> None:
    text = TICKET.to_text()
    assert parse_ticket(text) == TICKET
    assert text.isascii()
    assert not set(text) - set("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_")


@pytest.mark.parametrize("name", ["my_cluster", "production-database", "Datenbank Süd", 64 * "ж"])
def test_a_cluster_may_have_any_name_that_corosync_takes(name: str) -> None:
    assert parse_ticket(text_of({**FIELDS, "n": name})).cluster == name


def test_a_ticket_that_was_broken_into_lines() -> None:
    text = TICKET.to_text()
    assert parse_ticket(f"  {text[:50]}\n  {text[50:]}\r\n") == TICKET


@given(
    before=st.sampled_from(["", "\ufeff", "Ticket: ", '{"id": "1", "ticket": "', "hake# totemctl cluster invite\r\n"]),
    width=st.integers(len(PREFIX), 300),
    after=st.sampled_from(["", '", "votes": 1}', "\n\nOn the new machine, until 12:00:", " On the new machine"]),
)
def test_a_ticket_is_found_in_the_text_around_it(before: str, width: int, after: str) -> None:
    text = TICKET.to_text()
    wrapped = "\n".join(text[at : at + width] for at in range(0, len(text), width))
    assert parse_ticket(before + wrapped + after) == TICKET


def test_a_ticket_of_another_implementation() -> None:
    assert parse_ticket(text_of(FIELDS)).contacts == (("192.0.2.1", 5406),)
    # Keys that a later version adds.
    assert parse_ticket(text_of({**FIELDS, "x": 1})).cluster == "sea"


@pytest.mark.parametrize(
    "change",
    [
        {"c": []},
        {"c": [["192.0.2.1", 0]]},
        {"c": [["host.example", 5406]]},
        {"c": [["192.0.2.1", 5406, 1]]},
        {"c": [["192.0.2.1", True]]},
        {"c": [["192.0.2.1", 5406]] * 17},
        {"c": "192.0.2.1"},
        {"f": b"f" * 31},
        {"f": "f" * 32},
        {"s": b""},
        {"n": 65 * "x"},
        {"n": ""},
        {"n": "sea\n"},
        {"n": None},
        {"e": 0},
        {"e": -1},
        {"e": 1 << 50},
        {"e": 1.5},
        {"v": -1},
        {"v": 1 << 31},
        {"v": True},
    ],
)
def test_fields_that_are_wrong(change: dict[str, object]) -> None:
    with pytest.raises(BadTicket, match="damaged"):
        parse_ticket(text_of({**FIELDS, **change}))


@pytest.mark.parametrize("field", list(FIELDS))
def test_fields_that_are_missing(field: str) -> None:
    with pytest.raises(BadTicket, match="damaged"):
        parse_ticket(text_of({key: value for key, value in FIELDS.items() if key != field}))


@given(
    st.one_of(
        st.text(max_size=60),
        st.binary(max_size=60).map(lambda data: text_of(data)),
        st.text(max_size=60).map(lambda text: PREFIX + text),
    )
)
@settings(max_examples=examples(100))
def test_arbitrary_text_is_rejected(text: str) -> None:
    with pytest.raises(BadTicket):
        parse_ticket(text)


def test_texts_of_any_size_and_depth() -> None:
    for text in (
        "x" * 10_000_000,
        PREFIX + "A" * 3000,
        text_of(b"\x91" * 1500),
        PREFIX + base64.b64encode(b"\x91" * 1500).decode(),
    ):
        with pytest.raises(BadTicket):
            parse_ticket(text)


def test_every_character_counts() -> None:
    """A mistyped ticket is either rejected or parses as a different ticket."""
    text = TICKET.to_text()
    for place in range(len(PREFIX), len(text) - 1, 7):
        changed = text[:place] + ("A" if text[place] != "A" else "B") + text[place + 1 :]
        try:
            assert parse_ticket(changed) != TICKET
        except BadTicket:
            continue


# the member's record of issued tickets


def issued(number: int, expires: int = 100) -> IssuedTicket:
    return IssuedTicket(secret_digest(b"%d" % number), expires)


def test_the_secret_is_not_kept() -> None:
    tickets = Tickets()
    tickets.add(IssuedTicket(TICKET.digest, 100), 0)
    assert TICKET.secret not in tickets.to_bytes()
    assert TICKET.secret.hex().encode() not in tickets.to_bytes()


def test_tickets_round_trip_through_their_file() -> None:
    tickets = Tickets()
    tickets.add(issued(1), 0)
    tickets.add(IssuedTicket(secret_digest(b"2"), 200, "ling", votes=3), 0)
    tickets.use(secret_digest(b"1"), b"u" * 16)
    again = Tickets.parse(tickets.to_bytes())
    assert again.find(secret_digest(b"1")) == IssuedTicket(secret_digest(b"1"), 100, None, b"u" * 16)
    assert again.find(secret_digest(b"2")) == IssuedTicket(secret_digest(b"2"), 200, "ling", None, 3)
    assert again.find(secret_digest(b"3")) is None


def test_use_and_release() -> None:
    tickets = Tickets()
    tickets.add(issued(1), 0)
    tickets.use(secret_digest(b"1"), b"u" * 16)
    tickets.release(b"v" * 16)
    found = tickets.find(secret_digest(b"1"))
    assert found is not None
    assert found.used_by == b"u" * 16
    tickets.release(b"u" * 16)
    found = tickets.find(secret_digest(b"1"))
    assert found is not None
    assert found.used_by is None


def test_the_join_port_closes_when_the_last_ticket_expires() -> None:
    tickets = Tickets()
    assert tickets.open_until(0) == 0
    tickets.add(issued(1, 100), 0)
    tickets.add(issued(2, 50), 0)
    assert [tickets.open_until(now) for now in (0, 60, 99, 100)] == [100, 100, 100, 0]


def test_a_revoked_ticket_is_unusable() -> None:
    tickets = Tickets()
    for number in (1, 2, 3):
        tickets.add(issued(number), 0)
    tickets.use(secret_digest(b"1"), b"u" * 16)
    first, second, third = tickets.all()
    assert tickets.revoke("0" * 8, 10) == []
    assert [ticket.ident for ticket in tickets.revoke(second.ident, 10)] == [second.ident]
    assert [ticket.state(10) for ticket in tickets.all()] == ["used", "revoked", "open"]
    assert [ticket.ident for ticket in tickets.revoke(ALL, 10)] == [third.ident]
    assert [ticket.ident for ticket in tickets.revoke(first.ident, 10)] == [first.ident]
    again = Tickets.parse(tickets.to_bytes())
    assert {ticket.state(10) for ticket in again.all()} == {"revoked"}
    # Earlier versions do not support revocation, and see these tickets as expired.
    assert {row["expires"] for row in json.loads(tickets.to_bytes())} == {10}


def test_ticket_uses_are_recorded() -> None:
    tickets = Tickets()
    tickets.add(issued(1), 0)
    digest = secret_digest(b"1")
    tickets.note(digest, TicketUse(1, "ling (192.0.2.2)", "was added as node 2", 2))
    for when in range(20):
        tickets.note(digest, TicketUse(when, f"pike{when // 4}", "was refused (used)"))
    found = Tickets.parse(tickets.to_bytes()).find(digest)
    assert found is not None
    assert [(use.when, use.who) for use in found.uses] == [(1, "ling (192.0.2.2)"), (15, "pike3"), (19, "pike4")]


@given(st.text(max_size=300))
def test_any_joiner_name_keeps_the_file_readable(name: str) -> None:
    tickets = Tickets()
    for number in range(2 * TICKETS_MAX):
        tickets.add(issued(number, number + 1), number)
    for ticket in tickets.all():
        for when in range(3):
            tickets.note(ticket.digest, TicketUse(when, f"{when}{name}", name, when))
    data = tickets.to_bytes()
    assert len(data) < FILE_SIZE_MAX
    assert Tickets.parse(data).to_bytes() == data


def test_tickets_of_earlier_versions() -> None:
    row = {"digest": "ab" * 32, "expires": 100, "node_name": None, "used_by": None, "votes": 1, "aborted": 0}
    [ticket] = Tickets.parse(json.dumps([row]).encode()).all()
    assert (ticket.state(0), ticket.uses, ticket.ident) == ("open", (), "abababab")


def test_tickets_are_bounded() -> None:
    tickets = Tickets()
    for number in range(TICKETS_MAX):
        tickets.add(issued(number), 0)
    with pytest.raises(TooManyTickets):
        tickets.add(issued(TICKETS_MAX), 0)
    # Used and expired tickets free their slots. A ticket's user is remembered for a while.
    tickets.use(secret_digest(b"0"), b"u" * 16)
    tickets.add(issued(TICKETS_MAX), 0)
    for number in range(1000, 1000 + 3 * TICKETS_MAX):
        tickets.add(issued(number, 200 + number), number + 200)
    assert len(tickets.to_bytes()) < 2 * TICKETS_MAX * 400
    tickets.forget_old(10_000 + KEPT_S, 0)
    assert tickets.all()
    tickets.forget_old(10_000 + KEPT_S, KEPT_S)
    assert tickets.to_bytes() == b"[]\n"


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{}",
        b"[1]",
        b"[{}]",
        b'[{"digest": "zz", "expires": 1, "node_name": null, "used_by": null, "votes": 1}]',
        b"\xff",
    ],
)
def test_invalid_ticket_files_are_rejected(data: bytes) -> None:
    if data == b"{}":
        data = b'{"a": 1}'
    with pytest.raises(ValueError, match=r"."):
        Tickets.parse(data)
