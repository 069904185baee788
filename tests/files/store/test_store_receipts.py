"""A write that was submitted is never taken for one that was not."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from totemd.files.store import receipts as receipts_module
from totemd.files.store.receipts import FILE_NAME, RECEIPTS_MAX, Receipt, Receipts, lost_write

LIFE = b"12345678"
BOOT_MS = 1_700_000_000_000


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now_ms=BOOT_MS + 5000)
    clock.time = lambda: clock.now_ms / 1000
    clock.time_ns = lambda: clock.now_ms * 10**6
    monkeypatch.setattr(receipts_module, "time", clock)
    monkeypatch.setattr(receipts_module, "boot_time", lambda: (clock.now_ms - BOOT_MS) / 1000)
    return clock


def named(receipts, connection, request, sent_ms):
    return lost_write(f"{receipts.session(connection)}.{request}.{sent_ms}")


@pytest.mark.parametrize("count", [5, RECEIPTS_MAX, RECEIPTS_MAX + 2])
def test_after_a_restart_each_write_has_its_receipt_or_is_known_to_be_forgotten(tmp_path, clock, count):
    receipts, first_ms = Receipts(tmp_path), clock.now_ms
    for request in range(count):
        clock.now_ms = first_ms + request
        # The last two fields look like the key of the next write.
        receipts.add(26, request, LIFE, 26, request + 1)
    restarted = Receipts(tmp_path)
    for request in (0, 1, 2, 3, count - 1, count):
        write = named(receipts, 26, request, first_ms + request)
        is_forgotten = request < count - RECEIPTS_MAX
        assert restarted.find(write) == (None if is_forgotten or request == count else Receipt(LIFE, 26, request + 1))
        assert restarted.is_complete_for(write) != is_forgotten


def test_the_receipts_say_nothing_about_another_boot_or_file_or_an_open_connection(tmp_path):
    receipts = Receipts(tmp_path)
    receipts.add(1, 0, LIFE, 3, 4)
    write = named(receipts, 1, 0, BOOT_MS + 1)
    assert (receipts.find(write), receipts.is_complete_for(write)) == (Receipt(LIFE, 3, 4), True)
    others = {"sent_ms": (BOOT_MS, BOOT_MS - 1), "file": (bytes(8), b"\xff" * 8), "connection": (0,)}
    for field, values in others.items():
        for value in values:
            other = replace(write, **{field: value})
            assert (receipts.find(other), receipts.is_complete_for(other)) == (None, False)
    receipts.open_connections.add(1)
    assert not receipts.is_complete_for(write)


@pytest.mark.parametrize("excess", [-1, 1])
def test_a_file_of_the_wrong_size_is_begun_anew(tmp_path, clock, excess):
    write, path = named(Receipts(tmp_path), 1, 1, clock.now_ms), tmp_path / FILE_NAME
    size_bytes = path.stat().st_size
    with path.open("r+b") as file:
        file.truncate(size_bytes + excess)
    assert not Receipts(tmp_path).is_complete_for(write)
    assert (path.stat().st_size, path.stat().st_mode & 0o777) == (size_bytes, 0o600)


@pytest.mark.parametrize("restarts", [False, True])
def test_dates_in_the_future_leave_later_connections_their_proof(tmp_path, clock, restarts):
    receipts = Receipts(tmp_path)
    true_ms = clock.now_ms
    clock.now_ms += 10**9
    forgotten = named(receipts, 1, 0, clock.now_ms)
    for request in range(RECEIPTS_MAX + 1):
        receipts.add(1, request, LIFE, request, 0)
    clock.now_ms = true_ms
    if restarts:
        receipts = Receipts(tmp_path)
    receipts.add(2, 0, LIFE, 0, 0)
    unsent = named(receipts, 2, 1, true_ms)
    for reader in (receipts, Receipts(tmp_path)):
        assert reader.is_complete_for(unsent)
        assert not reader.is_complete_for(forgotten)
        assert reader.find(replace(forgotten, request=9)) == Receipt(LIFE, 9, 0)
