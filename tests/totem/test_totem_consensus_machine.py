"""Consensus in GATHER, checked against a set-based model of [MEM-7], [MEM-8], [MEM-20] and [MEM-21]."""

from math import inf

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from totemd.config.model import TotemParameters
from totemd.ids import NodeId
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core
from totemd.totem.effects import Broadcast, RingEffect, Unicast
from totemd.totem.membership import gather, timeouts
from totemd.totem.membership.state import State
from totemd.wire.packets import LEAVE_SENDER, CommitToken, Join, decode_packet
from worlds.nobody import Nobody

pytestmark = pytest.mark.slow

NODES = range(1, 7)
PARAMETERS = TotemParameters(
    token_timeout_s=1.0, token_retransmit_timeout_s=0.238, token_hold_timeout_s=0.18, consensus_timeout_s=1.2
)

nodes = st.sampled_from(NODES)
some_nodes = st.sets(nodes)


class ConsensusMachine(RuleBasedStateMachine):
    """One node that receives arbitrary join and leave messages, except forged ones in its own name."""

    @initialize(me=nodes, members=some_nodes)
    def begin(self, me: NodeId, members: set[NodeId]) -> None:
        self.me = me
        self.memb = members | {me}
        self.effects: list[RingEffect] = []
        self.core = Core(me, PARAMETERS, 0, Nobody(), lambda: 0.5, self.note)
        self.core.membership.memb = tuple(sorted(self.memb))
        self.proc = {me}
        self.failed: set[NodeId] = set()
        self.consensus = {me}
        self.highest_seq = self.core.membership.ring.seq
        self.farewells: dict[NodeId, int] = {}
        gather.enter_gather(self.core, Cause(CauseKind.STARTED))
        self.expect_join()

    def note(self, effect: RingEffect) -> None:
        if isinstance(effect, Broadcast | Unicast):
            self.effects.append(effect)

    # Expected output

    def expect_join(self) -> None:
        if self.core.membership.state is State.GATHER and self.core.membership.join_deadline <= self.core.now:
            # The ring sends the join after it has processed all received packets.
            gather.send_join(self.core)
        sent = [effect for effect in self.effects if isinstance(effect, Broadcast)]
        assert len(sent) == 1
        join = decode_packet(sent[0].data)
        assert isinstance(join, Join)
        assert (set(join.proc_list), set(join.failed_list)) == (self.proc, self.failed)
        assert join.system_from == self.me
        assert list(self.core.loopback) == [sent[0].data]
        self.effects.clear()
        self.core.loopback.clear()

    def expect_silence(self) -> None:
        assert self.effects == []

    def hear(self, sender: NodeId, proc: set[NodeId], failed: set[NodeId], *, leave: bool, seq: int) -> None:
        """Apply a join or leave message to the model, then to the implementation."""
        join = Join(LEAVE_SENDER if leave else sender, sender, seq, tuple(sorted(proc)), tuple(sorted(failed)))
        if not leave and proc == {sender}:
            self.farewells.pop(sender, None)
        if not leave and seq < self.farewells.get(sender, 0):
            gather.handle_join(self.core, join)
            self.expect_silence()
            return
        if leave:
            self.farewells[sender] = seq
        self.highest_seq = max(self.highest_seq, seq)
        nothing_new = proc <= self.proc and failed <= self.failed
        before = set(self.proc), set(self.failed)
        gone = leave and sender in self.proc
        if sender not in self.failed and (gone or not nothing_new):
            if gone:
                self.failed.add(sender)
            told = {sender} if self.me in failed and sender != self.me else proc
            self.failed |= {nodeid for nodeid in told - self.proc - {sender} if self.farewells.get(nodeid)}
            self.proc |= told
            if self.me in failed:
                self.failed |= {sender} - {self.me}
            elif sender in self.memb:
                omits = leave and self.me in proc
                lost = ((self.memb - proc if omits else failed) & self.proc) - {self.me}
                self.failed |= lost
                for nodeid in lost if omits else ():
                    self.farewells[nodeid] = self.farewells.get(nodeid) or self.core.membership.ring.seq + 1
        changed = before != (self.proc, self.failed)
        if changed:
            self.consensus = {self.me}
        agrees = not leave and (proc, failed) == (self.proc, self.failed)
        if agrees:
            self.consensus.add(sender)
        gather.handle_join(self.core, join)
        if changed:
            self.take_join_before_proposal()
        if agrees and self.candidates <= self.consensus and min(self.candidates) == self.me:
            self.expect_proposal()
        else:
            self.expect_silence()

    def take_join_before_proposal(self) -> None:
        later = [effect for effect in self.effects if not isinstance(effect, Broadcast)]
        first = [effect for effect in self.effects if isinstance(effect, Broadcast)]
        rest = list(self.core.loopback)[1:]
        self.effects[:] = first
        while len(self.core.loopback) > 1:
            self.core.loopback.pop()
        self.expect_join()
        self.effects[:] = later
        self.core.loopback.extend(rest)

    def expect_proposal(self) -> None:
        """Assert that the representative sent a commit token, then make that attempt fail."""
        assert self.core.membership.state is State.COMMIT
        data = [effect.data for effect in self.effects if isinstance(effect, Unicast)] + list(self.core.loopback)
        said = [decode_packet(each) for each in data]
        joins = [packet for packet in said if isinstance(packet, Join)]
        assert all((set(join.proc_list), set(join.failed_list)) == (self.proc, self.failed) for join in joins)
        (token,) = (packet for packet in said if packet not in joins)
        assert isinstance(token, CommitToken)
        assert set(token.members) == self.candidates
        assert token.ring.rep == self.me
        assert token.ring.seq == self.highest_seq + 4
        self.highest_seq = token.ring.seq
        self.effects.clear()
        self.core.loopback.clear()
        gather.enter_gather(self.core, Cause(CauseKind.TOKEN_LOST_IN_COMMIT))
        self.consensus = {self.me}
        self.expect_join()

    @property
    def candidates(self) -> set[NodeId]:
        return self.proc - self.failed

    # Rules

    @rule(sender=nodes, proc=some_nodes, failed=some_nodes, seq=st.integers(0, 40))
    def any_join(self, sender: NodeId, proc: set[NodeId], failed: set[NodeId], seq: int) -> None:
        if sender != self.me:
            self.hear(sender, proc | {sender}, failed, leave=False, seq=seq)

    @rule(sender=nodes, extra=some_nodes)
    def join_with_our_sets(self, sender: NodeId, extra: set[NodeId]) -> None:
        if sender != self.me:
            self.hear(sender, self.proc | extra | {sender}, set(self.failed), leave=False, seq=0)

    @rule(sender=nodes)
    def agreement(self, sender: NodeId) -> None:
        if sender in self.proc:
            self.hear(sender, set(self.proc), set(self.failed), leave=False, seq=0)

    @rule(sender=nodes, proc=some_nodes, seq=st.integers(0, 40))
    def any_leave(self, sender: NodeId, proc: set[NodeId], seq: int) -> None:
        if sender != self.me:
            self.hear(sender, proc - {sender}, {sender}, leave=True, seq=seq)

    @rule(sender=nodes, seq=st.integers(1 << 50, 1 << 63))
    def incredible_number(self, sender: NodeId, seq: int) -> None:
        gather.handle_join(self.core, Join(sender, sender, seq, tuple(NODES), ()))
        self.expect_silence()

    @precondition(lambda self: self.core.membership.consensus_deadline != inf)
    @rule()
    def consensus_timer(self) -> None:
        timeouts.consensus_expired(self.core)
        if self.candidates <= self.consensus:
            self.consensus = {self.me}
            assert self.core.ordering.token_deadline == self.core.now + PARAMETERS.token_timeout_s
        else:
            self.failed |= self.proc - self.consensus
            self.consensus = {self.me}
            self.expect_join()

    @invariant()
    def same_sets(self) -> None:
        if hasattr(self, "core"):
            assert set(self.core.membership.proc) == self.proc
            assert set(self.core.membership.failed) == self.failed
            assert self.core.membership.consensus == self.consensus
            assert self.core.membership.token_ring_seq == self.highest_seq
            assert self.core.membership.state is State.GATHER

    @invariant()
    def never_without_candidates(self) -> None:
        if hasattr(self, "core"):
            assert self.me in self.candidates


TestConsensus = ConsensusMachine.TestCase
