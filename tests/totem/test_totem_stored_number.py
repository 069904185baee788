"""Ring numbers are persisted before use: after any crash, the stored number covers all that were used."""

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from totemd.config.model import TotemParameters
from totemd.ids import RingId
from totemd.node.held_effects import HeldEffects
from totemd.totem.core import Core
from totemd.totem.effects import PersistRingSeq, Unicast
from totemd.totem.membership import stored_number
from totemd.totem.membership.commit import RING_SEQ_STEP
from totemd.totem.membership.state import RING_SEQ_MARGIN, RING_SEQ_MAX
from worlds.nobody import Nobody


class Numbers(RuleBasedStateMachine):
    """Models a ring's use of sequence numbers in a daemon whose disk writes complete at arbitrary times."""

    def __init__(self):
        super().__init__()
        self.disk = 0
        self.used = 0
        self.spent = 0

    @initialize(margin=st.sampled_from([0, 1, 8, RING_SEQ_MARGIN]))
    def first_life(self, margin):
        self.margin = margin
        self.start()

    def start(self):
        self.in_flight = None
        self.awaits_retry = False
        stored, self.disk = self.disk, stored_number.stored_at_start(self.disk, self.margin)
        self.held = HeldEffects(self.perform, self.write, self.disk)
        self.core = Core(1, TotemParameters(), stored, Nobody(), lambda: 0.5, self.emit, self.margin)
        assert self.core.membership.ring.seq > self.used
        self.spent += 2 * self.margin + 1
        stored_number.begin(self.core)

    def emit(self, effect):
        if self.held.holding:
            assert self.held.add(effect)
        else:
            self.perform(effect)
        return self.held.writing

    def perform(self, effect):
        if isinstance(effect, PersistRingSeq):
            self.held.persist(effect)
        elif isinstance(effect, Unicast):
            self.used = max(self.used, int.from_bytes(effect.data, "little"))

    def write(self, seq):
        assert self.in_flight is None
        self.in_flight = seq

    @rule(above=st.sampled_from([0, 4, 100, 2 * RING_SEQ_MARGIN, 1 << 40]))
    def hear_a_join(self, above):
        self.core.membership.token_ring_seq += above
        self.spent += above
        stored_number.look_ahead(self.core)

    @rule()
    def take_part_in_a_ring(self):
        seq = self.core.membership.token_ring_seq + RING_SEQ_STEP
        self.spent += RING_SEQ_STEP
        self.core.membership.ring, self.core.membership.token_ring_seq = RingId(1, seq), seq
        stored_number.claim(self.core, seq)
        self.core.emit(Unicast(2, seq.to_bytes(16, "little")))

    @precondition(lambda self: self.core.membership.ring.seq == self.used)
    @rule(lost_members=st.booleans())
    def install_it(self, lost_members):
        stored_number.renew(self.core, lost_members=lost_members)

    @precondition(lambda self: self.in_flight is not None)
    @rule()
    def the_disk_answers(self):
        self.disk, self.in_flight = self.in_flight, None
        self.held.written(self.disk)
        if self.held.resume():
            stored_number.note_durable(self.core)
            self.awaits_retry = False

    @precondition(lambda self: self.in_flight is not None)
    @rule(reaches_disk=st.booleans())
    def the_disk_fails(self, reaches_disk):
        if reaches_disk:
            self.disk = self.in_flight
        self.in_flight = None
        must_leave = self.held.failed()
        assert self.core.membership.storing or not must_leave
        # If a reserve was written right after a claim, the ring hears of neither write until a retry succeeds.
        self.awaits_retry = self.core.membership.storing
        assert not self.held.resume()
        if must_leave:
            assert self.used <= self.disk
            self.start()

    @rule()
    def retry(self):
        stored_number.retry(self.core)

    @rule(in_flight_survives=st.booleans())
    def crash(self, in_flight_survives):
        if in_flight_survives and self.in_flight is not None:
            self.disk = self.in_flight
        self.start()

    @invariant()
    def the_disk_has_what_was_used(self):
        assert self.used <= self.disk
        assert self.in_flight is None or self.used <= self.in_flight

    @invariant()
    def storing_ahead_raises_nobody(self):
        assert self.core.membership.token_ring_seq <= self.spent

    @invariant()
    def what_is_believed_durable_is(self):
        assert self.core.membership.stored.durable <= self.disk
        assert self.in_flight is None or self.core.membership.stored.durable <= self.in_flight

    @invariant()
    def a_ring_that_was_claimed_is_used_when_the_disk_is_done(self):
        if self.in_flight is None:
            assert not self.held.holding
            assert self.awaits_retry or not self.core.membership.storing


TestNumbers = Numbers.TestCase


def test_a_failed_reserve_right_after_a_claim_is_made_up_for_by_the_retry():
    numbers = Numbers()
    numbers.first_life(margin=0)
    numbers.take_part_in_a_ring()
    numbers.hear_a_join(above=4)
    numbers.the_disk_answers()
    numbers.the_disk_fails(reaches_disk=False)
    assert numbers.used == numbers.disk == numbers.core.membership.ring.seq
    numbers.retry()
    numbers.the_disk_answers()
    assert not numbers.core.membership.storing


def test_ring_numbers_are_capped_at_the_limit_that_peers_accept():
    last = RING_SEQ_MAX - 1
    assert stored_number.stored_at_start(last - 5) == last
    assert stored_number.stored_at_start(last) == last
