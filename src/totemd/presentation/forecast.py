"""A forecast as lines for people."""

from totemd.ha.forecast.results import Fate, Forecast
from totemd.naming import NAMES_MAX, abbreviated


def forecast_lines(forecast: Forecast) -> list[str]:
    """Return what happens to quorum, the shared files, the services and the memory."""
    services = [text for text, _ in service_lines(forecast)]
    return [forecast.quorum.text, forecast.files.text, *services, *(short.text for short in forecast.memory)]


def service_lines(forecast: Forecast) -> list[tuple[str, bool]]:
    """Return a line for each service, and whether it is expected to run. The others come first."""
    lots: dict[tuple[bool, str], list[str]] = {}
    for row in forecast.services:
        is_safe = row.outcome in (Fate.MOVES, Fate.FOLLOWS_CHECK)
        lots.setdefault((is_safe, row.text.removeprefix(row.name)), []).append(row.name)
    lines = []
    for (is_safe, lot), names in sorted(lots.items()):
        if len(names) > 1 and len(forecast.services) > NAMES_MAX:
            lines.append((f"each of {abbreviated(names)}{lot}", is_safe))
        else:
            lines += [(f"{name}{lot}", is_safe) for name in names]
    return lines or [("no service is affected", True)]
