"""When the token is late: who is there, and who is gone (protocol/, chapter "Late tokens").

A token that is late says that somebody holds it up, but not who. So all members say that they are there, and whom else
they have heard; whoever is silent to all, while its machine is as well or has no daemon, is left out at once. Everybody
else is waited for as long as the token and consensus timeouts say.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import LAP_ANSWER_S, REST_S, STOOD_STILL_S, Core, State, late_after_s
from totemd.totem.effects import AskMachines
from totemd.totem.membership.gather import enter_gather
from totemd.totem.ordering.circulation import resend_token
from totemd.wire.packets import NOT_HEARD, Alive, Sign, encode_alive

NEWCOMERS_S: Final = 0.1
"""How soon the machines of new members are asked: until they answer, their silence says nothing."""

SAY_S: Final = 0.1
"""How often a member says that it is there while the token is late."""
SAY_CROWD: Final = 16
"""For every so many members, that is done more seldom by once as much: the token may be late because all are busy."""
MISSED_TIMES: Final = 1.5
"""Who was not heard for so many of these intervals has been missed."""
URGENT_S: Final = 0.05
URGENT_FOR_S: Final = 0.3
"""How often a member that reaches too few asks, during so long a time before it has to give up quorum."""
PRESENT_TIMES: Final = 3.5
"""Who was heard within so many of these intervals is there."""

DEAD_S: Final = 0.25
"""How long a node has to be silent whose machine says to two members that it has no daemon."""
DEAD_BY_ONE_S: Final = 0.5
"""And if it says so to one alone: kernels answer each seldom, and a lost token has been sent there again and again."""
MARGIN_S: Final = 0.01
MARGIN_PER_MEMBER_S: Final = 0.001
"""How much longer than a machine may be silent it is waited for: it has to know before the others that it is alone."""
LOST_TIMES: Final = 5
"""For so many of these intervals the token is looked for while everybody is there."""

ALONE_AGAIN_S: Final = 0.2
"""How often a node that gathers looks whether it is alone."""

ASK_MACHINES_S: Final = 0.3
ASK_MACHINES_TIMES: Final = 4
"""Kernels answer a few such questions of each machine at once, and then one a second."""
LEARN_AGAIN_S: Final = 0.35
LEARN_TIMES: Final = 5
"""How soon, and how often in all, who does not answer in good times is asked again; each wait is twice the one before.
A kernel that has refused many joins before its daemon started answers the third question."""
LEARN_S: Final = 60.0
"""How often machines are asked in good times: packet filters may keep some from answering, and then silence says
nothing."""


def begin_ring(core: Core) -> None:
    """A ring is installed: whether all its members take part in this."""
    detector = core.detector
    silences = core.silences(core.membership.memb)
    detector.suspicion.silence_s = 0.0
    if len(silences) > 1 and all(silences):
        detector.late_s = late_after_s(len(silences))
        detector.suspicion.silence_s = max(silences)
        detector.suspicion.learn_deadline = core.now + NEWCOMERS_S
        detector.suspicion.times_learnt = 0
        detector.suspicion.answered.intersection_update(core.membership.trans)


def learn(core: Core) -> None:
    """Find out which machines answer while all is well."""
    suspicion = core.detector.suspicion
    suspicion.learn_deadline = inf
    if core.membership.state is State.OPERATIONAL and core.detector.late_s != inf:
        if core.now >= suspicion.learn_anew_at:
            suspicion.learn_anew_at = core.now + LEARN_S
            suspicion.times_learnt, suspicion.answered = 0, set()
        asked = tuple(nodeid for nodeid in _others(core) if nodeid not in suspicion.answered)
        if asked and suspicion.times_learnt < LEARN_TIMES:
            suspicion.learn_deadline = core.now + LEARN_AGAIN_S * (1 << suspicion.times_learnt)
            suspicion.times_learnt += 1
            core.emit(AskMachines(asked))
        else:
            # Only now: a kernel that was asked much of late leaves some questions unanswered.
            suspicion.answering.difference_update(asked)
            suspicion.learn_deadline = suspicion.learn_anew_at


def machine_answered(core: Core, nodeid: NodeId, *, has_daemon: bool) -> None:
    """What a machine says. One without a daemon says so only when it is given something for it."""
    suspicion = core.detector.suspicion
    if nodeid not in core.membership.memb:
        return
    if not has_daemon:
        suspicion.signs[nodeid] = Sign.REFUSES
        return
    suspicion.answering.add(nodeid)
    suspicion.answered.add(nodeid)
    if suspicion.signs.get(nodeid) is not Sign.REFUSES:
        suspicion.signs[nodeid] = Sign.ANSWERS


def look(core: Core) -> None:
    """The token is late, or still away."""
    membership, detector = core.membership, core.detector
    suspicion = detector.suspicion
    due, detector.late_deadline = detector.late_deadline, inf
    if membership.state is not State.OPERATIONAL:
        return
    if core.now - suspicion.asked_at > STOOD_STILL_S:
        # What had waited is read by now.
        detector.stood_still = False
    core.note_sleep(due)
    if not membership.settled:
        # Nobody says yet that it is there. Members that have had the token twice may go on without this one already.
        if core.now >= core.alone_at:
            detector.suspecting = True
            core.reach(())
        detector.late_deadline = core.now + _say_s(core)
        return
    if not detector.suspecting:
        detector.suspecting = True
        # Others may have missed the token for longer, and what they have just said holds.
        suspicion.begin(core.now, anew=len(_silent(core)) == len(membership.memb) - 1)
    elif core.now - due > STOOD_STILL_S:
        # What the others said meanwhile may be waiting to be read.
        suspicion.asked_at = core.now
    suspicion.forget_reports(core.now - _present_s(core))
    ask_machines(core, _silent(core))
    _say(core, asks=True)
    again = _judge(core)
    if membership.state is not State.OPERATIONAL:
        return
    # The others go on without this node unless all that it misses is known to stand still.
    paused_until = min((detector.pauses.get(nodeid, 0.0) for nodeid in _silent(core)), default=0.0)
    alone_at = max(core.alone_at, paused_until)
    reached = _reached(core)
    _count_on(core, reached)
    if core.now >= alone_at:
        core.reach(suspicion.counted_on)
        alone_at = suspicion.counted_on_until
    if core.now < alone_at:
        # The others know to the moment when they may go on without this node.
        again = min(again, alone_at)
        if 2 * (len(reached) + 1) <= len(membership.memb):
            again = min(again, max(alone_at - URGENT_FOR_S, core.now + URGENT_S))
    detector.late_deadline = min(again, core.now + _say_s(core))


def _count_on(core: Core, reached: list[NodeId]) -> None:
    """Those who were reached last count on, until the first of them may give this node up: a short silence during a
    long wait is no reason to give up quorum."""
    suspicion = core.detector.suspicion
    # Just after this node has stood still, what it reads may be of long ago; else it has waited for one look at most.
    is_fresh = core.now - suspicion.asked_at > _present_s(core)
    if core.now < suspicion.counted_on_until and not (is_fresh and suspicion.counted_on.issubset(reached)):
        return
    suspicion.counted_on = frozenset(reached)
    if is_fresh and reached:
        place = core.membership.memb.index(core.me)
        heard_at = min(suspicion.reported_at[one] - suspicion.reports[one][place][0] / 1000 for one in reached)
        suspicion.counted_on_until = (
            heard_at - _say_s(core) - STOOD_STILL_S + core.detector.late_s + suspicion.silence_s
        )


def ask_machines(core: Core, nodes: Collection[NodeId]) -> None:
    """Ask whether they are there, and have daemons, if it is time."""
    suspicion = core.detector.suspicion
    if core.now >= suspicion.ask_machines_at and suspicion.times_asked < ASK_MACHINES_TIMES:
        suspicion.ask_machines_at = core.now + ASK_MACHINES_S
        suspicion.times_asked += 1
        core.emit(AskMachines(tuple(nodes), _alive(core, asks=False)))


def handle_alive(core: Core, alive: Alive) -> None:
    """A member says that it is there."""
    membership = core.membership
    suspicion = core.detector.suspicion
    if (
        alive.ring != membership.ring
        or membership.state is not State.OPERATIONAL
        or alive.sender not in membership.memb
        or len(alive.seen) != len(membership.memb)
    ):
        return
    now = core.now
    is_urgent = _is_urgent(core, alive)
    suspicion.heard[alive.sender] = now
    suspicion.reports[alive.sender] = alive.seen
    suspicion.reported_at[alive.sender] = now
    suspicion.token_seen_at = max(suspicion.token_seen_at, now - alive.token_age_ms / 1000)
    for nodeid, (age_ms, _) in zip(membership.memb, alive.seen, strict=True):
        if age_ms != NOT_HEARD and nodeid != core.me:
            suspicion.heard[nodeid] = max(suspicion.heard.get(nodeid, -inf), now - age_ms / 1000)
    says_anyway = core.detector.suspecting and membership.settled
    if alive.asks and not says_anyway and now - suspicion.said_at >= 0.9 * _say_s(core):
        _say(core, asks=False)
    elif is_urgent:
        suspicion.answered_at[alive.sender] = now
        core.stats.alive_tx += 1
        core.unicast(alive.sender, _alive(core, asks=False))


def _is_urgent(core: Core, alive: Alive) -> bool:
    """Whether its sender has missed this node, or this node it: it may have little time left to learn that it is heard,
    before it has to give up quorum."""
    detector = core.detector
    suspicion, now, say_s = detector.suspicion, core.now, _say_s(core)
    if not alive.asks or now - suspicion.answered_at.get(alive.sender, -inf) < URGENT_S / 2:
        return False
    unheard_s = alive.seen[core.membership.memb.index(core.me)][0] / 1000
    if unheard_s > MISSED_TIMES * say_s and alive.token_age_ms / 1000 > detector.late_s + say_s:
        return True
    unheard_s = now - suspicion.heard.get(alive.sender, -inf)
    return unheard_s > MISSED_TIMES * say_s and detector.suspecting and now - suspicion.begun_at > say_s


def _say_s(core: Core) -> float:
    return SAY_S * (1 + len(core.membership.memb) // SAY_CROWD)


def _present_s(core: Core) -> float:
    return PRESENT_TIMES * _say_s(core)


def _say(core: Core, *, asks: bool) -> None:
    core.detector.suspicion.said_at = core.now
    core.stats.alive_tx += 1
    core.broadcast(_alive(core, asks=asks), to_self=False)


def _alive(core: Core, *, asks: bool) -> bytes:
    suspicion = core.detector.suspicion
    seen = []
    for nodeid in core.membership.memb:
        age_s = 0.0 if nodeid == core.me else core.now - suspicion.heard.get(nodeid, -inf)
        seen.append((_ms(age_s), suspicion.sign(nodeid)))
    return encode_alive(Alive(core.me, core.membership.ring, _ms(core.now - _token_at(core)), asks, tuple(seen)))


def _token_at(core: Core) -> float:
    """When it was here last, or left for another member."""
    return max(core.ordering.token_seen_at, core.detector.token_passed_at)


def _ms(seconds: float) -> int:
    return NOT_HEARD if seconds * 1000 >= NOT_HEARD else int(seconds * 1000)


def _others(core: Core) -> tuple[NodeId, ...]:
    return tuple(nodeid for nodeid in core.membership.memb if nodeid != core.me)


def _silent(core: Core) -> tuple[NodeId, ...]:
    heard = core.detector.suspicion.heard
    return tuple(nodeid for nodeid in _others(core) if core.now - heard.get(nodeid, -inf) > _present_s(core))


def _reached(core: Core) -> list[NodeId]:
    """Who is heard, and says to hear this node."""
    place, silent = core.membership.memb.index(core.me), _silent(core)
    reports = core.detector.suspicion.reports
    return [
        nodeid
        for nodeid in _others(core)
        if nodeid not in silent and nodeid in reports and reports[nodeid][place][0] <= _present_s(core) * 1000
    ]


def look_in_gather(core: Core) -> None:
    """A node that gathers for so long has to know whether others may have agreed without it."""
    membership, detector = core.membership, core.detector
    detector.alone_deadline = inf
    if membership.state in (State.OPERATIONAL, State.LEFT):
        return
    detector.alone_deadline = core.now + ALONE_AGAIN_S
    # Those of a ring that is tried wait for the token as long as this node does; whoever is not among them may be in a
    # ring. Those that gather instead may have given this node up.
    may_be_alone = (
        detector.suspicion.silence_s > 0 and core.now - core.ordering.token_seen_at > detector.suspicion.silence_s
    )
    reached: list[NodeId] = [] if may_be_alone else list(membership.new_memb)
    if core.may_have_waited(core.ordering.token_seen_at):
        reached = still_counting(core, reached)
    if membership.state is State.GATHER:
        if core.now >= detector.suspicion.attempt_counts_until:
            reached = []
        reached += [nodeid for nodeid in membership.memb if _is_reached(core, nodeid)]
        reached = [nodeid for nodeid in reached if nodeid not in membership.failed]
    core.reach(reached)


def _is_reached(core: Core, nodeid: NodeId) -> bool:
    """Whether a node gathers with this one, and neither has been silent to the other for so long that it may have given
    this one up."""
    detector = core.detector
    suspicion, now = detector.suspicion, core.now
    if not detector.hearing.reaches(nodeid):
        return False
    silent_s = now - max(suspicion.begun_at, suspicion.heard.get(nodeid, 0.0))
    in_touch_at = min(detector.hearing.heard_me_at(nodeid, now), _sure_at(core, nodeid))
    return not suspicion.silence_s or (silent_s <= suspicion.silence_s and _counts_yet(core, in_touch_at))


def still_counting(core: Core, nodes: Collection[NodeId]) -> list[NodeId]:
    """Those that cannot have given this node up, whatever has waited for it while it stood still."""
    return [nodeid for nodeid in nodes if nodeid == core.me or _counts_yet(core, _sure_at(core, nodeid))]


def _sure_at(core: Core, nodeid: NodeId) -> float:
    return core.detector.suspicion.sure_at.get(nodeid, core.detector.suspicion.sure_since)


def _counts_yet(core: Core, in_touch_at: float) -> bool:
    """Whether a member that was in touch with this node then does not give it up before the next look."""
    return (
        core.now + ALONE_AGAIN_S
        <= in_touch_at + late_after_s(len(core.membership.memb)) + core.detector.suspicion.silence_s
    )


def _judge(core: Core) -> float:
    """Go on without who is gone, as soon as that is known of all who are silent. When to look again, if only time is
    missing."""
    membership, detector = core.membership, core.detector
    suspicion, now = detector.suspicion, core.now
    # All members have asked by then: the token came to them in one rotation.
    asked_at = max(suspicion.asked_at, max(suspicion.token_seen_at, _token_at(core)) + detector.late_s)
    silent = _silent(core)
    if not silent and len(_reached(core)) < len(membership.memb) - 1:
        # Somebody does not hear this node, or not this one somebody: others can tell whether the token gets through.
        return inf
    if not silent:
        if suspicion.complete_at == inf:
            suspicion.complete_at = now
            if membership.is_representative:
                # Somebody was away when it was looked for.
                core.ordering.searches = 0
                resend_token(core)
        elif now - suspicion.complete_at > LOST_TIMES * _say_s(core):
            away_ms = round((now - core.ordering.token_seen_at) * 1000)
            core.stats.operational_token_lost += 1
            core.log("warning", f"the token was lost: not seen for {away_ms} ms, though all members are there")
            enter_gather(core, Cause(CauseKind.TOKEN_LOST, (), (away_ms,)))
        return inf
    suspicion.complete_at = inf
    present = [nodeid for nodeid in _others(core) if nodeid not in silent]
    if not present and len(membership.memb) > 2:
        # Whoever hears nobody accuses nobody.
        return inf
    # Who is heard by way of others alone has not said when it had the token.
    untraced = [nodeid for nodeid in _others(core) if nodeid in silent or nodeid not in suspicion.reports]
    gone_at = now
    for nodeid in silent:
        signs: list[int] = [suspicion.sign(nodeid)]
        place = membership.memb.index(nodeid)
        signs += [suspicion.reports[other][place][1] for other in present if other in suspicion.reports]
        heard_at = suspicion.heard.get(nodeid, -inf)
        if Sign.REFUSES in signs:
            by_all = signs.count(Sign.REFUSES) >= min(2, len(signs))
            gone_at = max(gone_at, max(asked_at, heard_at) + (DEAD_S if by_all else DEAD_BY_ONE_S))
        elif Sign.ANSWERS in signs or Sign.SILENT not in signs:
            return inf
        else:
            # A word counts as much as a visit of the token.
            silent_since = max(asked_at + rested_s(untraced), heard_at + detector.late_s)
            gone_at = max(gone_at, waited_for_until(core, nodeid, silent_since + suspicion.silence_s))
    if now < gone_at:
        return gone_at
    give_up(core, silent, now - asked_at)
    return inf


def rested_s(silent: Collection[NodeId]) -> float:
    """For how long the token may have gone on among these unseen: from one where it rested to another, who counts from
    then."""
    return REST_S + LAP_ANSWER_S if len(silent) > 1 else 0.0


def waited_for_until(core: Core, nodeid: NodeId, silent_until: float) -> float:
    """When a node is gone whose machine may be silent until then. Who has announced a pause itself is waited for by
    the others, and so are they by it."""
    paused_until = max(core.detector.pauses.get(nodeid, 0.0), core.detector.pauses.get(core.me, 0.0))
    return max(silent_until, paused_until) + MARGIN_S + MARGIN_PER_MEMBER_S * len(core.membership.memb)


def give_up(core: Core, silent: Collection[NodeId], silent_s: float) -> None:
    """Go on without nodes that are gone."""
    core.log("warning", f"node {', '.join(map(str, silent))} is gone: {silent_s:.1f} s without a sign of life")
    core.membership.failed.update(dict.fromkeys(silent))
    enter_gather(core, Cause(CauseKind.SILENT, tuple(silent)))
