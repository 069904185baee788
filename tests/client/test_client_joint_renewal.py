"""A client extends its leases together, yet each keeps its own length, its own deadline and its own loss."""

import time
from collections import Counter
from contextlib import AsyncExitStack, ExitStack
from heapq import heappop, heappush
from itertools import count, cycle
from math import ceil

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lonely_files import LonelyFiles
from totemd.client import ConnectionLost, Refused, open_files, open_files_async
from totemd.client import files as requests
from totemd.client._locks import acquisition, joint
from totemd.client._locks.acquisition import Lease
from totemd.client._locks.keeper import Send
from totemd.client.errors import ProtocolError, Rejected
from totemd.client.requests import Request
from totemd.files.core.locks import NAME_BYTES_MAX
from totemd.files.core.operations import NUMBER_MAX
from totemd.files.store import interface, server
from totemd.ipc.native.frames import encode_frame

pytestmark = pytest.mark.libraries

TRIP_S = 0.002
TICK_S = 1e-6


class World:
    """The client's real renewal steps, with a virtual clock in place of the keeper, and a model of the store.

    `fates` says what becomes of each `lock_extend` in turn.
    """

    def __init__(self, patch, fates=("answered",)):
        self.now = 0.0
        self.ticks = {}
        self.sent = Counter()
        self.leases = []
        self.granted_until = {}
        """The store's locks, by token."""
        self.extendable = set()
        self._steps = {}
        self._fates = cycle(fates)
        self._timers = []
        self._order = count()
        for module in (acquisition, joint):
            patch.setattr(module, "clock", lambda: self.now)

    def take(self, lease_s):
        lease = Lease("same name", len(self.leases), lease_s, self.now)
        self.leases.append(lease)
        self.granted_until[lease.token] = self.now + lease_s
        self.extendable.add(lease.token)
        self._steps[lease] = acquisition._keep(self, lease)
        self._later(0, self._advance, self._steps[lease], None)

    def release(self, lease):
        lease.lost = "it was released"
        self._steps[lease].close()
        self.revoke(lease)

    def revoke(self, lease):
        self.granted_until.pop(lease.token, None)
        self.extendable.discard(lease.token)

    def start(self, job):
        self._later(0, self._advance, job._steps, None)

    def run(self, seconds):
        end = self.now + seconds
        while self._timers and self._timers[0][0] <= end:
            self.now, _, call, arguments = heappop(self._timers)
            call(*arguments)
            self._check()
        self.now = end

    def _check(self):
        for lease in self.leases:
            if lease.token in self.granted_until:
                assert 0 < lease.left_s <= self.granted_until[lease.token] - self.now + TICK_S
                assert lease.left_s >= 0.75 * lease.lease_s - 2 * TRIP_S, "renewed late"

    def _later(self, seconds, call, *arguments):
        heappush(self._timers, (self.now + seconds + TICK_S, next(self._order), call, arguments))

    def _advance(self, steps, result):
        try:
            step = steps.throw(result) if isinstance(result, Exception) else steps.send(result)
        except StopIteration, Rejected:
            return
        if isinstance(step, Send):
            self.sent[step.request.do] += 1
            self._later(TRIP_S / 2, getattr(self, f"_{step.request.do}"), steps, step)
        else:
            self._later(step, self._advance, steps, None)

    def _grant(self, token):
        self.granted_until[token] = self.now + self.leases[token].lease_s
        self.extendable.add(token)

    def _lock_renew(self, steps, step):
        result = token = step.request.arguments["token"]
        if token in self.granted_until:
            self._grant(token)
        else:
            result = Rejected("conflict", "not held")
        self._later(TRIP_S / 2, self._advance, steps, result)

    def _lock_extend(self, steps, step):
        fate = next(self._fates)
        tokens = [token for _, token in step.request.arguments["locks"]]
        extended = [token in self.extendable for token in tokens]
        if fate != "unknown":
            for token in self.extendable.intersection(tokens):
                self._grant(token)
        reply = step.request.decode({"extended": extended})
        delay_s, result = {
            "answered": (TRIP_S / 2, reply),
            "slow": (0.9 * step.timeout_s, reply),
            "lost": (step.timeout_s, ConnectionLost("no reply")),
            "unknown": (TRIP_S / 2, Rejected("bad_request", "unknown request")),
        }[fate]
        self._later(delay_s, self._advance, steps, result)


LENGTHS = st.sampled_from([0.5, 1.0, 3.0, 20.0])
# Some pauses end during a joint extension.
PAUSES = st.floats(0, 1) | st.sampled_from([0.125, 0.5, 4.0, TRIP_S / 3, 0.5 + TRIP_S / 3])
ACTIONS = st.sampled_from(["take", "take", "release", "revoke", "restart"])


@given(
    st.lists(LENGTHS, min_size=2, max_size=5),
    st.lists(st.tuples(PAUSES, ACTIONS, LENGTHS, st.integers(0, 9)), max_size=12),
    st.lists(st.sampled_from(["answered", "slow", "lost", "unknown"]), min_size=1, max_size=5),
)
def test_no_lease_outlasts_its_grant_or_is_renewed_late_or_shares_a_loss(lengths, actions, fates):
    with pytest.MonkeyPatch.context() as patch:
        world, last_believed = World(patch, fates), {}
        for lease_s in lengths:
            world.take(lease_s)
        for pause_s, action, lease_s, number in actions:
            world.run(pause_s)
            lease = world.leases[number % len(world.leases)]
            if action == "take":
                world.take(lease_s)
            elif action == "restart":
                world.extendable.clear()
            elif lease.token in world.granted_until:
                last_believed[lease] = world.granted_until[lease.token]
                getattr(world, action)(lease)
        world.run(11)
        assert set(world.ticks) == set(world.leases) - set(last_believed)
        for lease in world.leases:
            assert lease.is_held() == (lease not in last_believed)
        for lease, granted_until in last_believed.items():
            assert lease._expires_at <= granted_until


@given(st.lists(st.tuples(st.floats(0, 3), st.floats(10, 100)), min_size=2, max_size=8))
def test_leases_of_any_age_and_length_share_the_requests_of_the_shortest(others):
    with pytest.MonkeyPatch.context() as patch:
        world = World(patch)
        for pause_s, lease_s in [(0.3, 10), (0.3, 10), *others]:
            world.take(lease_s)
            world.run(pause_s)
        world.run(40)
        assert world.sent.keys() == {"lock_extend"}
        assert world.sent["lock_extend"] <= world.now / 2


def test_a_short_lease_does_not_set_the_pace_of_long_ones(monkeypatch):
    world = World(monkeypatch)
    for lease_s in (0.5, 3600, 3600):
        world.take(lease_s)
    world.run(10)
    assert world.sent.keys() == {"lock_renew"}


@pytest.mark.parametrize("number", [2, requests.EXTENDED_MAX, requests.EXTENDED_MAX + 1, 2 * requests.EXTENDED_MAX + 1])
def test_each_lease_is_in_one_request_of_a_tick(monkeypatch, number):
    world = World(monkeypatch)
    for _ in range(number):
        world.take(10)
    world.run(3)
    assert world.sent == {"lock_extend": ceil(number / requests.EXTENDED_MAX)}


def test_a_reply_that_is_read_after_the_expiry_does_not_revive_a_lease(monkeypatch):
    world = World(monkeypatch)
    short, long = Lease("short", 1, 10, 0.0), Lease("long", 2, 15, 0.0)
    world.now = 2.0
    steps = joint._extend([short, long])
    next(steps)
    # The process was stopped, so nothing has noticed the expiry yet.
    world.now = 11.0
    with pytest.raises(StopIteration):
        steps.send((True, True))
    assert (short.left_s, long.left_s) == (0, 6)


def test_the_largest_extension_does_not_count_as_a_large_request():
    request = requests.lock_extend([("n" * NAME_BYTES_MAX, NUMBER_MAX)] * requests.EXTENDED_MAX)
    assert len(encode_frame({"id": NUMBER_MAX, "do": request.do, "with": request.arguments})) <= server.LARGE_BYTES


@pytest.mark.parametrize("extended", [None, [], [True, True], "y"])
def test_a_malformed_reply_extends_nothing(extended):
    with pytest.raises(ProtocolError):
        requests.lock_extend([("web", 1)]).decode({"extended": extended})


@pytest.fixture
def lonely(tmp_path):
    lonely = LonelyFiles(tmp_path)
    lonely.daemon.on("presence_confirm", {"term": 1, "nodes": [1]})
    with lonely:
        yield lonely


@pytest.mark.realtime
def test_the_store_checks_the_list_of_locks(lonely):
    too_many = [["web", 1]] * (requests.EXTENDED_MAX + 1)
    with open_files(lonely.socket) as files:
        for locks in (None, "ab", [], ["ab"], [["web"]], [[1, 1]], [["web", -1]], [["web", True]], too_many):
            with pytest.raises(Refused) as caught:
                files.call(Request("lock_extend", {"locks": locks}, dict))
            assert caught.value.code == "bad_request"


def wait_for_renewals(leases, times):
    deadline = time.monotonic() + 30
    for _ in range(times):
        for lease, before in [(lease, lease._expires_at) for lease in leases]:
            while lease._expires_at == before:
                lease.check()
                assert time.monotonic() < deadline
                time.sleep(0.01)


def holding(kind, socket, lengths, work):
    """Call `work` with leases of these lengths, which one client holds."""

    async def main():
        async with open_files_async(socket) as files, AsyncExitStack() as stack:
            leases = [await stack.enter_async_context(files.lease(lease_s)) for lease_s in lengths]
            await anyio.to_thread.run_sync(work, leases)

    if kind == "blocking":
        with open_files(socket) as files, ExitStack() as stack:
            work([stack.enter_context(files.lease(lease_s)).lease for lease_s in lengths])
    else:
        anyio.run(main, backend=kind)


@pytest.mark.slow
@pytest.mark.realtime
@pytest.mark.parametrize("kind", ["blocking", "asyncio", "trio"])
@pytest.mark.parametrize("store", ["current", "restarted", "refusing"])
def test_a_real_store_gets_few_requests_and_keeps_all_leases(lonely, monkeypatch, kind, store):
    asked, find_request = Counter(), server.find_request
    lengths = [4, 5] * 30

    def counting(name):
        asked[name] += 1
        return find_request(name)

    def work(leases):
        wait_for_renewals(leases, 1)
        if store == "restarted":
            lonely.stop()
            lonely.start()
            wait_for_renewals(leases, 1)
        asked.clear()
        wait_for_renewals(leases, 2)
        assert 0 < asked["lock_extend"] < len(leases) / 2
        assert (asked["lock_renew"] >= len(leases)) == (store == "refusing")

    monkeypatch.setattr(server, "find_request", counting)
    if store == "refusing":
        monkeypatch.delitem(interface.REQUESTS, "lock_extend")
    holding(kind, lonely.socket, lengths, work)
