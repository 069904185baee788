"""Which release each store of a round runs, and which stores are too old to take part ([FIL-18], [FIL-38]).

A store cannot simply ignore an outdated one, which would take the others' promises and acknowledgements for answers to
its own decision. But every release stops at a hello with an unknown protocol number. So a store that meets an outdated
one promises nothing, and asks for an *exclusive* round, in which it sends such a number.
"""

from collections.abc import Collection, Mapping

from totemd.files.core.messages import PROTOCOL_EXCLUSIVE, Hello, Member
from totemd.releases import PREVIOUS, UNKNOWN


def outdated_among(hellos: Mapping[Member, Hello]) -> frozenset[Member]:
    """Return the stores beside which this release does not work."""
    # The hello of a later protocol may be unreadable, and is not outdated.
    readable = [member for member, hello in hellos.items() if hello.protocol <= PROTOCOL_EXCLUSIVE]
    return frozenset(member for member in readable if hellos[member].release < PREVIOUS)


def stopped_among(hellos: Mapping[Member, Hello]) -> frozenset[Member]:
    """Return the stores that leave the round because it is exclusive. This depends on nothing but the hellos."""
    if not any(hello.protocol == PROTOCOL_EXCLUSIVE for hello in hellos.values()):
        return frozenset()
    return frozenset(member for member, hello in hellos.items() if hello.release == UNKNOWN)


def upgrade_advice(names: Collection[str]) -> str:
    """Return what to do about the outdated stores on the nodes `names`."""
    return (
        f"totemd-files or totemd on {', '.join(names)} is older than {PREVIOUS}, so its replica does not count: "
        "upgrade totemd there, and restart totemd and totemd-files"
    )
