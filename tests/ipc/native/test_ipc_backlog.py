"""The total backlog of all clients is bounded; the client with the largest is disconnected first."""

from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.ipc.native import backlog
from totemd.ipc.native.backlog import Account, Backlog
from totemd.limits import CLIENT_SILENCE_MAX_S, CMAP_VALUE_MAX, READING_CLIENT_BACKLOG_BYTES_MAX
from worlds.ipc_world import World

ONE, ALL = 1000, 2500


class Clock:
    """A manually advanced clock."""

    now = 0.0

    def __call__(self) -> float:
        return self.now


steps = st.lists(st.tuples(st.integers(0, 5), st.integers(-700, 700)), max_size=60)


@given(steps=steps)
def test_the_client_with_the_largest_backlog_is_disconnected(steps: list[tuple[int, int]]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backlog, "CLIENT_BACKLOG_BYTES_MAX", ONE // 2)
        patch.setattr(backlog, "READING_CLIENT_BACKLOG_BYTES_MAX", ONE)
        patch.setattr(backlog, "CLIENTS_BACKLOG_BYTES_MAX", ALL)
        together = Backlog(Clock())
        cut: dict[int, str] = {}
        accounts = [Account(together, number % 2, partial(cut.__setitem__, number)) for number in range(6)]
        for number, change in steps:
            account, known = accounts[number], set(cut)
            if change > 0:
                account.add(change)
            else:
                account.remove(min(-change, account.queued_bytes))
            users = [
                sum(one.queued_bytes for n, one in enumerate(accounts) if n not in cut and n % 2 == u) for u in (0, 1)
            ]
            before = set(cut)
            together.enforce()
            if cut.keys() - before and abs(users[0] - users[1]) > ONE:
                assert {victim % 2 for victim in cut.keys() - before} == {int(users[1] > users[0])}
            open_ = [other.queued_bytes for index, other in enumerate(accounts) if index not in cut]
            assert together.total_bytes == sum(open_) <= ALL
            assert max(open_, default=0) <= ONE
            for victim in set(cut) - known:
                rest = [one.queued_bytes for n, one in enumerate(accounts) if n not in cut and n % 2 == victim % 2]
                assert accounts[victim].queued_bytes >= max(rest, default=0)
        for account in accounts:
            account.close()
            account.close()
        assert together.total_bytes == 0
        assert not together._waiting


def test_clients_that_do_not_read_are_disconnected_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "CLIENTS_BACKLOG_BYTES_MAX", 500_000)
    world = World()
    world.form(1)
    reader, *others = [world.client() for _ in range(5)]
    reader.ok("cmap_set", key="big", value="x" * (CMAP_VALUE_MAX - 1))
    for _ in range(30):
        for client in others:
            if client.session.closing is None:
                client.ask("cmap_get", key="big")
        reader.reply("ping")
        world.services.backlog.enforce()
        assert world.services.backlog.total_bytes <= 500_000
    ended = [client.session.closing for client in others if client.session.closing is not None]
    assert ended
    assert all("the total for all clients" in reason for reason in ended)
    assert reader.session.closing is None
    for client in others:
        client.session.closed()
    reader.take()
    assert world.services.backlog.total_bytes == 0


def test_one_large_message_to_many_disconnects_no_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "CLIENTS_BACKLOG_BYTES_MAX", 500_000)
    together = Backlog(Clock())
    cut: list[str] = []
    accounts = [Account(together, 0, cut.append) for _ in range(200)]
    for account in accounts:
        account.add(100_000)
    for account in accounts:
        account.remove(100_000)
    together.enforce()
    assert not cut


def test_the_user_with_the_largest_backlog_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "CLIENTS_BACKLOG_BYTES_MAX", 500_000)
    together = Backlog(Clock())
    cut: list[int] = []
    for uid, size_bytes in ((1, 200_000), *((2, 10_000),) * 40):
        Account(together, uid, lambda _, uid=uid: cut.append(uid)).add(size_bytes)  # type: ignore[misc] # mypy and defaults
    together.enforce()
    assert set(cut) == {2}


def test_an_active_reader_that_is_exempt_may_have_a_large_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "CLIENT_BACKLOG_BYTES_MAX", ONE)
    clock, cut = Clock(), dict[str, str]()
    together = Backlog(clock)
    reader, deaf = (Account(together, 0, partial(cut.__setitem__, name)) for name in ("reader", "deaf"))
    reader.may_exceed = deaf.may_exceed = True
    for _ in range(100):
        clock.now += CLIENT_SILENCE_MAX_S / 10
        for account in (reader, deaf):
            account.add(ONE)
        reader.remove(1)
    assert cut == {"deaf": f"client does not read its messages: {13 * ONE} bytes queued"}
    assert reader.queued_bytes == together.total_bytes == 100 * (ONE - 1)


def test_a_recent_reader_is_disconnected_last(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "CLIENT_BACKLOG_BYTES_MAX", ONE)
    monkeypatch.setattr(backlog, "CLIENTS_BACKLOG_BYTES_MAX", 10 * ONE)
    clock, cut = Clock(), dict[str, str]()
    together = Backlog(clock)
    reader, deaf = (Account(together, 0, partial(cut.__setitem__, name)) for name in ("reader", "deaf"))
    reader.may_exceed = deaf.may_exceed = True
    deaf.add(2 * ONE)
    clock.now += 2.0
    reader.add(9 * ONE)
    together.enforce()
    assert list(cut) == ["deaf"]


@pytest.mark.parametrize(("group", "is_cut_off"), [(b"app", True), (b"totemd.files", False)])
def test_only_the_store_may_exceed_the_limit_by_reading_a_little(group: bytes, is_cut_off: bool) -> None:
    world = World()
    world.form(1)
    client = world.client()
    client.ok("cpg_join", group=group)
    message = bytes(2**20)
    for _ in range(300):
        client.session.send_chunks([message])
        client.session.written(1)
    assert (client.session.closing is not None) == is_cut_off
    assert (client.session.backlog_bytes <= READING_CLIENT_BACKLOG_BYTES_MAX + 2 * len(message)) == is_cut_off


def test_a_client_may_pause_for_three_seconds_at_the_full_rate_of_a_ring() -> None:
    clock = Clock()
    account = Account(Backlog(clock), 0, pytest.fail)
    for _ in range(30):
        clock.now += 0.1
        account.add(7_500_000)
    assert account.queued_bytes == 225_000_000


def test_a_client_is_named_while_it_stays_behind() -> None:
    clock = Clock()
    together = Backlog(clock)
    account = Account(together, 1000, pytest.fail, 7, "indexer")
    for _ in range(5):
        account.add(20 * 2**20)
        clock.now += backlog.BEHIND_S / 2
        assert together.slow_clients() == []
        account.remove(20 * 2**20)
    account.add(9 * 2**20)
    clock.now += backlog.BEHIND_S
    account.remove(6 * 2**20)
    assert [(each.name, each.pid, each.uid, each.is_cut_off) for each in together.slow_clients()] == [
        ("indexer", 7, 1000, False)
    ]
    account.remove(2 * 2**20)
    assert together.slow_clients() == []


def test_the_latest_disconnected_clients_are_named_for_a_while() -> None:
    clock = Clock()
    together = Backlog(clock)
    for pid in range(100):
        Account(together, 0, lambda reason: None, pid, f"reader {pid // 2}").add(READING_CLIENT_BACKLOG_BYTES_MAX + 1)
    assert together.total_bytes == 0
    assert [each.pid for each in together.slow_clients() if each.is_cut_off] == [91, 93, 95, 97, 99]
    clock.now += backlog.CUT_OFF_NAMED_S
    assert together.slow_clients() == []
