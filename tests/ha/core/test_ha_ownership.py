"""The ownership rules against a model of the store and the daemon in which any request or reply can be late."""

from functools import partial
from itertools import count, product
from math import inf, nan
from random import Random

import pytest

from mutations import rewritten
from totemd.documents import InvalidDocument
from totemd.ownership.rules import FROZEN, MANUAL, Contender, LeaseState, OwnerRecord, Ownership, Terms

TERMS = (*[Terms(0.5, 0.5)] * 4, Terms(), Terms(0.5, 0.5, mode=MANUAL), Terms(mode=FROZEN))


class Model:
    def __init__(self, seed):
        self.random = Random(seed)
        self.now = 0.0
        self.file = None, 0
        self.events = []
        self.views = {
            me: Ownership(me, self.write, count(1).__next__) for me in (Contender(f"c{n}", n) for n in (1, 2, 3))
        }
        self.lease_terms = dict.fromkeys(self.views, "first")
        self.wanted = dict.fromkeys(self.views, TERMS[0])
        for me in self.views:
            self.repeat(partial(self.poll, me))
            self.repeat(partial(self.read, me))
            self.repeat(partial(self.hear_signals, me))

    def later(self, action):
        self.events.append((self.now + self.random.uniform(0, 4 if self.random.random() < 0.1 else 0.1), action))

    def repeat(self, request):
        sent_at = self.now

        def reply(handle):
            handle(sent_at, self.now)
            self.repeat(request)

        self.later(lambda: self.later(partial(reply, request())))

    def poll(self, me):
        term, present = self.lease_terms[me], {one.instance: one.nodeid for one in self.views if self.lease_terms[one]}
        return partial(self.views[me].polled, LeaseState(term, True, "", present) if term else LeaseState())

    def read(self, me):
        return partial(self.views[me].observe, *self.file, TERMS[0])

    def hear_signals(self, me):
        ended = {one.instance: view.ended_tenure for one, view in self.views.items()}
        return lambda *_: setattr(self.views[me], "ended_elsewhere", ended)

    def write(self, record, done):
        is_answered = self.random.random() < 0.8

        def apply():
            version = self.file[1] + 1 if record.previous == self.file[1] else 0
            self.file = (record, version) if version else self.file
            if is_answered:
                self.later(lambda: done(version, self.now))

        self.later(apply)
        if not is_answered:
            self.later(lambda: done(0, self.now))

    def step(self):
        """Handle one event. Return the fencing tokens of the contenders that may be running."""
        self.events.sort(key=lambda event: event[0])
        self.now, action = self.events.pop(0)
        action()
        for me, view in self.views.items():
            draw = self.random.random()
            if draw < 0.01:
                self.lease_terms[me] = self.random.choice(("", f"{self.now}", f"{self.now}"))
            elif draw < 0.02:
                self.wanted[me] = self.random.choice(TERMS)
            elif draw < 0.023 and view.token:
                view.release("", self.now)
            elif 0.023 <= draw < 0.028:
                view.end_tenure(self.now)
            if view.token or view.may_claim(self.now):
                view.hold(OwnerRecord(me, self.wanted[me]), self.now)
        return [view.token for view in self.views.values() if view.token and self.now < view.stopped_by]


@pytest.mark.parametrize("seed", range(10))
def test_there_is_at_most_one_owner_and_tokens_rise(seed):
    model, tokens = Model(seed), []
    for _ in range(6000):
        running = model.step()
        assert len(running) <= 1
        tokens += running
    assert tokens == sorted(tokens)
    assert len(set(tokens)) > 5


@pytest.mark.parametrize(
    ("where", "function", "old", "new"),
    [
        (OwnerRecord, "has_ended", "self.tenure <= ", ""),
        (Ownership, "end_tenure", "self.ended_tenure, 0", "self.ended_tenure, self._tenure"),
        (Ownership, "end_tenure", "0, None", "0, self._submitted"),
    ],
    ids=["a signal ends later tenures", "a tenure is reused", "a late acknowledgement revives a tenure"],
)
def test_the_model_finds_a_planted_fault(monkeypatch, where, function, old, new):
    monkeypatch.setattr(where, function, rewritten(getattr(where, function), old, new))
    assert any(len(model.step()) > 1 for model in map(Model, range(10)) for _ in range(6000))


@pytest.mark.parametrize(
    ("lease", "sent_at", "counts"),
    [
        (LeaseState("t", True, "", {}), 1.0, True),
        (LeaseState("t", True, "", {}), 0.9, False),
        (LeaseState("t", True, "", {"a": 1}), 1.0, False),
        (LeaseState("t", True, "", None), 1.0, False),
        (LeaseState("", True, "", {}), 1.0, False),
        (LeaseState("t", True, "two_node is set", {}), 1.0, False),
    ],
)
def test_only_a_conclusive_poll_starts_the_wait_for_a_takeover(lease, sent_at, counts):
    view = Ownership(Contender("b", 2), pytest.fail)
    view.observe(OwnerRecord(Contender("a", 1), Terms()), 5, Terms(), 0.5, 1.0)
    view.polled(lease, sent_at, 2.0)
    view.polled(LeaseState(), 2.0, 2.1)
    assert not view.may_claim(7.59)
    assert view.may_claim(7.61) == counts
    view.polled(LeaseState("t", True, "an operator has overridden the expected votes", {}), 8.0, 8.0)
    assert not view.may_claim(100.0)


def test_the_poll_that_starts_the_wait_is_news_even_if_its_reply_is_the_same():
    view = Ownership(Contender("b", 2), pytest.fail)
    view.observe(OwnerRecord(Contender("a", 1), Terms()), 5, Terms(), 0.5, 1.0)
    lease = LeaseState("t", True, "", {})
    assert view.polled(lease, 0.8, 1.1)
    assert not view.polled(lease, 0.9, 1.2)
    assert view.polled(lease, 1.3, 1.4)
    assert not view.polled(lease, 1.5, 1.6)


@pytest.mark.parametrize(("found", "version"), [(None, 0), (None, 9), (OwnerRecord(Contender(), Terms(), 2), 9)])
def test_a_deleted_invalid_or_restored_record_binds_for_the_last_owners_terms(found, version):
    view, terms = Ownership(Contender("b", 2), pytest.fail), Terms(30.0)
    view.observe(OwnerRecord(Contender("a", 1), terms), 5, Terms(), 0.0, 0.0)
    view.observe(found, version, Terms(), 1.0, 1.0)
    assert not view.may_claim(0.9 + terms.takeover_s)
    assert view.may_claim(1.1 + terms.takeover_s)


@pytest.mark.parametrize(("away_s", "token"), [(2.9, 10), (3.0, 500), (86_400.0, 500)])
def test_an_owner_that_had_to_stop_gets_a_new_token(away_s, token):
    """OWN-15: the record still names it, as after a recovery that gave up the writes of its successor."""
    me, versions = Contender("a", 1), [10, 500]
    view = Ownership(me, lambda record, done: done(versions.pop(0), now))
    view.observe(None, 0, Terms(), 0.0, 0.0)
    for now, term in ((0.0, "first"), (away_s, "second")):
        view.polled(LeaseState(term, True, "", {"a": 1}), now, now)
        view.hold(OwnerRecord(me, Terms()), now)
    assert (view.token, view.record.token or view.version) == (token, token)


ME, OTHER = Contender("me", 1), Contender("other", 2)


def contender(write=lambda record, done: None):
    view = Ownership(ME, write, count(1).__next__)
    view.polled(LeaseState("term", True, "", {"me": 1, "other": 2}), 0.0, 0.0)
    return view


def test_nothing_is_claimed_before_the_owner_has_been_read():
    view = contender()
    assert not view.may_claim(100.0)
    view.observe(None, 0, TERMS[0], 100.0, 100.0)
    assert view.may_claim(100.0)


@pytest.mark.parametrize("terms", [Terms(0.5, 0.5), Terms(30, 60)])
def test_an_owner_whose_record_was_deleted_gets_the_time_to_stop(terms):
    view = contender()
    view.observe(OwnerRecord(OTHER, terms), 7, TERMS[0], 0.0, 0.0)
    view.observe(None, 0, TERMS[0], 1.0, 1.0)
    assert not view.may_claim(0.99 + terms.takeover_s)
    assert view.may_claim(1.01 + terms.takeover_s)


def test_a_signal_ends_only_numbered_tenures_up_to_its_own():
    """OWN-10."""
    for tenure, ended in product((1, 2), range(4)):
        assert OwnerRecord(OTHER, Terms(), tenure=tenure).has_ended({"other": ended}) == (tenure <= ended)
        assert not OwnerRecord(OTHER, Terms()).has_ended({"other": ended})


def test_a_failed_claim_is_open_until_a_later_read_does_not_name_the_contender():
    files = (None, 0), (OwnerRecord(OTHER, Terms()), 7), (OwnerRecord(ME, Terms()), 7)
    for (found, version), read_at in product(files, (0.15, 0.2, 0.3)):
        view = contender(lambda record, done: done(0, 0.2))
        view.observe(None, 0, Terms(), 0.0, 0.0)
        view.hold(OwnerRecord(ME, Terms()), 0.1)
        view.observe(found, version, Terms(), read_at, 0.4)
        is_open = read_at < 0.2 or (found is not None and found.owner == ME)
        assert view.unrecorded_since == (0.1 if is_open else None)


def test_a_read_from_before_the_claim_does_not_end_it():
    view = contender(lambda record, done: done(7, 0.2))
    view.observe(None, 0, TERMS[0], 0.0, 0.0)
    view.hold(OwnerRecord(ME, TERMS[0]), 0.1)
    assert not view.observe(None, 0, TERMS[0], 0.05, 0.3)
    assert (view.token, view.version) == (7, 7)


@pytest.mark.parametrize(
    "terms", [Terms(grace_s=0), Terms(stop_s=inf), Terms(stop_s=nan), Terms(stop_s=5, watchdog_s=5), Terms(mode="x")]
)
def test_terms_that_cannot_be_kept_are_refused(terms):
    with pytest.raises(InvalidDocument):
        terms.validate()
