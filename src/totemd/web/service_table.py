"""Selects the services that a table of the web UI shows."""

from collections.abc import Iterable
from typing import Final

from totemd.ha.status import ServiceStatus
from totemd.ownership.states import State
from totemd.record import record

ROWS_MAX: Final = 50
SEARCH_LENGTH_MAX: Final = 200

_URGENCY: Final = {"bad": 0, "warning": 1}


@record
class ServiceTable:
    """One page of the services that match a search. `first`, `previous` and `next` are positions among the matches."""

    search: str
    rows: list[ServiceStatus]
    matches: int
    first: int
    previous: int | None
    next: int | None


def state_tone(state: str) -> str:
    """Return the CSS class of a service's state."""
    if state in (State.FAILED, State.BLOCKED, State.LOST, State.INVALID):
        return "bad"
    if state == State.STOPPED:
        return ""
    return "good" if state == State.RUNNING else "warning"


def service_table(
    services: Iterable[ServiceStatus], search: str = "", first: int = 0, rows_max: int = ROWS_MAX
) -> ServiceTable:
    """Return the services that match all words of `search`, beginning with those that need attention."""
    search = search[:SEARCH_LENGTH_MAX]
    words = search.casefold().split()
    matches = [service for service in services if _matches(service, words)]
    matches.sort(key=lambda service: _URGENCY.get(state_tone(service.state), len(_URGENCY)))
    if first >= len(matches):
        first = 0
    end = first + rows_max
    previous = max(0, first - rows_max) if first else None
    following = end if end < len(matches) else None
    return ServiceTable(search, matches[first:end], len(matches), first, previous, following)


def _matches(service: ServiceStatus, words: list[str]) -> bool:
    owner = (service.node or "").casefold()
    texts = [service.name, service.state, owner]
    if service.definition is not None:
        texts += service.definition.resources.units
        texts += service.definition.resources.addresses
    text = " ".join(texts).casefold()
    # A plain `n1` would also find the services of n10.
    exact_owner = (f"node:{owner}", f"node:{service.nodeid}")
    return all(word in text or word in exact_owner for word in words)
