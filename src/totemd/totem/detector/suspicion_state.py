"""What a node knows while the token is late (protocol/, chapter "Late tokens")."""

from math import inf

from totemd.ids import NodeId
from totemd.wire.packets import Sign


class Suspicion:
    """Of the members of the present ring, but for which machines answer."""

    __slots__ = (
        "answered",
        "answered_at",
        "answering",
        "ask_machines_at",
        "asked_at",
        "attempt_counts_until",
        "begun_at",
        "complete_at",
        "counted_on",
        "counted_on_until",
        "former_signs",
        "heard",
        "learn_anew_at",
        "learn_deadline",
        "reported_at",
        "reports",
        "said",
        "said_at",
        "signs",
        "silence_s",
        "stood_still",
        "sure_at",
        "sure_since",
        "times_asked",
        "times_learnt",
        "token_seen_at",
    )

    def __init__(self) -> None:
        self.answering: set[NodeId] = set()
        """Whose machines answered when they were asked last in good times, or have since."""
        self.answered: set[NodeId] = set()
        """Those that have since."""
        self.learn_deadline = inf
        self.learn_anew_at = -inf
        """When those are asked again that have answered."""
        self.times_learnt = 0
        """How often they have been asked this time."""
        self.silence_s = 0.0
        """The longest silence that a member of this ring asks for; 0 if not all of them take part in this."""
        self.said_at = -inf
        """When this node last said that it is there."""
        self.former_signs: dict[NodeId, Sign] = {}
        """What anybody knew of the machines of the last ring's members when it ended."""
        self.heard: dict[NodeId, float] = {}
        """When each other member was last heard by anybody."""
        self.reports: dict[NodeId, tuple[tuple[int, int], ...]] = {}
        self.reported_at: dict[NodeId, float] = {}
        """What each has last said of all, and when."""
        self.begin(0.0)

    def begin(self, now: float, *, anew: bool = True) -> None:
        """The token is late. `anew`: nobody has been heard."""
        self.asked_at = now
        """Since when everybody owes an answer, as far as this node knows."""
        self.begun_at = now
        """The same, however often this node has stood still since."""
        self.sure_since = now
        self.sure_at: dict[NodeId, float] = {}
        """When each member's last join came that cannot have waited for this node; and what stands for none."""
        self.attempt_counts_until = -inf
        """Until when the members of a ring that was tried in vain need not have been heard anew."""
        self.complete_at = inf
        """Since when nobody is silent."""
        self.token_seen_at = -inf
        """When the token was with any of the others."""
        self.counted_on: frozenset[NodeId] = frozenset()
        self.counted_on_until = -inf
        """Who had heard this node at one time, and until when none of them gives it up."""
        if anew:
            self.heard, self.reports, self.reported_at = {}, {}, {}
        self.answered_at: dict[NodeId, float] = {}
        """When each was last told alone that this node is there."""
        self.stood_still = False
        """Whether the last look of a node that gathers came late: the next one excuses nothing."""
        self.said: set[tuple[NodeId, int]] | None = None
        """How often each had said its join when a node that gathers looked last."""
        self.ask_anew(now)

    def forget_reports(self, before: float) -> None:
        """Who is heard by way of others alone may have stopped hearing this node since."""
        for nodeid in [nodeid for nodeid, at in self.reported_at.items() if at < before]:
            del self.reports[nodeid], self.reported_at[nodeid]

    def ask_anew(self, now: float) -> None:
        """What machines have said may have changed."""
        self.signs: dict[NodeId, Sign] = {}
        self.ask_machines_at = now
        self.times_asked = 0

    def sign(self, nodeid: NodeId) -> Sign:
        """Of a member's machine."""
        return self.signs.get(nodeid, Sign.SILENT if nodeid in self.answering else Sign.UNKNOWN)

    def remember_signs(self, members: tuple[NodeId, ...]) -> None:
        """The ring of these ends: who was given up may be why."""
        said = self.reports.values()
        self.former_signs = {
            nodeid: _strongest(self.signs.get(nodeid, Sign.UNKNOWN), *(report[place][1] for report in said))
            for place, nodeid in enumerate(members)
        }

    def last_sign(self, nodeid: NodeId) -> Sign:
        """Of the machine of a member that has gone."""
        return _strongest(self.former_signs.get(nodeid, Sign.UNKNOWN), self.sign(nodeid))


def _strongest(*signs: int) -> Sign:
    """An answer says more than silence."""
    return next((sign for sign in (Sign.REFUSES, Sign.ANSWERS, Sign.SILENT) if sign in signs), Sign.UNKNOWN)
