"""What is known about particular resource agents, but missing from their meta-data."""

from typing import Final

from totemd.record import record


@record
class Traits:
    """How one agent differs from the rest."""

    is_daemon: bool = False
    """Whether its resource ends with its daemon. A process of another agent may be a mere helper."""
    adds_address: bool = False
    works_unpromoted: bool = False
    """Whether its start yields more than a replica, although it has a promoted role."""
    searched_programs: tuple[tuple[str, str], ...] = ()
    """Parameters that a start looks up in PATH but validate-all does not, with their defaults."""
    valid_defaults: tuple[tuple[str, str], ...] = ()
    """Parameters whose default works but fails validate-all, each with a stand-in."""


TRAITS: Final = {
    "heartbeat:anything": Traits(is_daemon=True),
    "heartbeat:apache": Traits(is_daemon=True),
    "heartbeat:db2": Traits(works_unpromoted=True),
    "heartbeat:IPaddr": Traits(adds_address=True),
    "heartbeat:IPaddr2": Traits(adds_address=True),
    "heartbeat:mysql": Traits(is_daemon=True, works_unpromoted=True),
    "heartbeat:nginx": Traits(is_daemon=True, valid_defaults=(("status10url", "http://localhost/"),)),
    "heartbeat:pgsql": Traits(is_daemon=True, works_unpromoted=True),
    "heartbeat:rsyncd": Traits(is_daemon=True, searched_programs=(("binpath", "rsync"),)),
    "heartbeat:SAPInstance": Traits(works_unpromoted=True),
}
