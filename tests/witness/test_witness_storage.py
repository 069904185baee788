"""The witness's records on disk: durable before the reply, and never guessed after damage."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from totemd.errors import MachineError, OperatorError
from totemd.host.clock import clock
from totemd.limits import WITNESS_CLUSTERS_MAX
from totemd.wire.witness import Action, Request, Result, WitnessRecord
from totemd.witness.storage import FILE_SIZE_MAX, FORMAT, REWRITE_S, Storage

pytestmark = [pytest.mark.realtime, pytest.mark.forked]

ID, A, B = b"i" * 16, b"a" * 32, b"b" * 32
EMPTY = WitnessRecord((A, B)).encode()


def ask(storage, sender, action=Action.POLL, number=0):
    return storage.answer(sender, "node", Request(ID, 1, action, number, config_version=2))


@pytest.fixture
def storage(tmp_path):
    made = Storage(tmp_path, print)
    made.add(ID, "sea", "ticket", EMPTY)
    for node in (A, B):
        ask(made, node)
    return made


def test_exactly_one_of_two_concurrent_claims_wins_and_is_on_disk(storage, tmp_path):
    with ThreadPoolExecutor(2) as pool:
        for number in range(0, 40, 2):
            claims = {node: pool.submit(ask, storage, node, Action.CLAIM, number) for node in (A, B)}
            (winner,) = [node for node, claim in claims.items() if claim.result().result is Result.OK]
            assert ask(Storage(tmp_path, print), A).record.holder == winner
            assert ask(storage, winner, Action.RELEASE, number + 1).result is Result.OK


def test_a_damaged_or_truncated_record_grants_nothing(storage, tmp_path):
    ask(storage, A, Action.CLAIM)
    (file,) = tmp_path.iterdir()
    good = file.read_bytes()
    for at in range(len(good)):
        for bad in (good[:at], good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :]):
            file.write_bytes(bad)
            reopened = Storage(tmp_path, lambda text: None)
            reopened.add(ID, "sea", "ticket", EMPTY)
            assert ask(reopened, B, Action.CLAIM).result is Result.UNKNOWN
            assert "is damaged" in str(reopened.describe({})[0]["problem"])


@pytest.mark.parametrize("trouble", ["newer format", "too large"])
def test_a_record_that_cannot_be_read_grants_nothing_and_is_kept(storage, tmp_path, monkeypatch, trouble):
    with monkeypatch.context() as patch:
        patch.setattr("totemd.witness.storage.FORMAT", FORMAT + (trouble == "newer format"))
        ask(storage, A, Action.CLAIM)
    (file,) = tmp_path.iterdir()
    content = file.read_bytes() + bytes(FILE_SIZE_MAX if trouble == "too large" else 0)
    file.write_bytes(content)
    said = []
    reopened = Storage(tmp_path, said.append)
    reopened.add(ID, "sea", "ticket", EMPTY)
    assert {ask(reopened, node, action, 1).result for node in (A, B) for action in Action} == {Result.UNKNOWN}
    assert file.read_bytes() == content
    (line,) = said
    assert ("install a newer totemd" if trouble == "newer format" else "record is unavailable") in line


def test_a_record_that_cannot_be_deleted_stays_in_force(storage, tmp_path, monkeypatch):
    def fail(*_, **__):
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    ask(storage, A, Action.CLAIM)
    with monkeypatch.context() as patch:
        patch.setattr("pathlib.Path.unlink", fail)
        with pytest.raises(MachineError, match="cannot delete"):
            storage.forget(ID)
    assert ask(storage, B, Action.CLAIM, 1).result is Result.HELD
    for _ in range(2):
        storage.forget(ID)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("successful_syncs", [0, 1])
def test_replies_match_the_disk_after_a_failed_write(storage, tmp_path, monkeypatch, successful_syncs):
    ask(storage, A, Action.CLAIM)
    allowed = iter(range(successful_syncs))

    def fsync(descriptor):
        if next(allowed, None) is None:
            raise OSError(errno.EIO, "disk error")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fsync)
        for action in (Action.RELEASE, Action.POLL):
            with pytest.raises(MachineError, match="disk error"):
                ask(storage, A, action, 1)
    assert ask(storage, B).record == ask(Storage(tmp_path, print), B).record


def test_a_takeover_is_refused_until_the_holder_has_been_silent(storage, tmp_path, monkeypatch):
    now = 1e9
    monkeypatch.setattr("totemd.witness.storage.clock", lambda: now)
    ask(storage, A, Action.CLAIM)
    assert ask(storage, B, Action.TAKEOVER, 1).result is Result.HELD
    now += 60
    assert ask(Storage(tmp_path, print), B, Action.TAKEOVER, 1).result is Result.HELD, "just restarted"
    assert ask(storage, B, Action.TAKEOVER, 1).result is Result.OK


def test_forgetting_a_cluster_frees_its_place(storage, tmp_path):
    for _ in range(WITNESS_CLUSTERS_MAX - 1):
        storage.add(os.urandom(16), "other", "ticket", EMPTY)
    with pytest.raises(OperatorError, match="witness forget"):
        storage.add(bytes(16), "last", "ticket", EMPTY)
    storage.forget(ID)
    storage.add(bytes(16), "last", "ticket", EMPTY)
    assert ask(storage, A).result is ask(Storage(tmp_path, print), A).result is Result.UNKNOWN


def test_an_idle_cluster_notices_a_failed_disk(storage, tmp_path, monkeypatch):
    (file,) = tmp_path.iterdir()
    file.with_name(f".{file.name}.new").mkdir()
    assert ask(storage, A).result is Result.OK
    later = clock() + REWRITE_S
    monkeypatch.setattr("totemd.witness.storage.clock", lambda: later)
    with pytest.raises(MachineError):
        ask(storage, A)


@pytest.mark.parametrize(("number", "kind"), [(errno.EROFS, "read_only"), (errno.ENOSPC, "full")])
def test_a_read_only_or_full_disk_is_noticed_at_the_next_poll(storage, monkeypatch, number, kind):
    def fail(_):
        raise OSError(number, os.strerror(number))

    assert ask(storage, A).result is Result.OK
    monkeypatch.setattr("totemd.witness.storage.disk_problem", lambda _: kind)
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(MachineError) as caught:
        ask(storage, A)
    assert storage.fault(caught.value).kind == kind
