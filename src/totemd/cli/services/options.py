"""The options of `totemctl service add` and `set`, from the table of settings."""

from argparse import ArgumentParser, ArgumentTypeError
from typing import Any, Final

from totemd.durations import Duration, unit_of
from totemd.ha.core.model.memory import parse_mib
from totemd.ha.settings import SETTINGS, Kind, explained
from totemd.presentation.terminal.command_line import number, seconds


def _words(text: str) -> list[str]:
    return [word.strip() for word in text.split(",")]


def _memory(text: str) -> int:
    size_mib = parse_mib(text)
    if size_mib is None:
        raise ArgumentTypeError(f"invalid memory {text!r}: expected a size such as 512M or 4G, up to 1024T")
    return size_mib


_NODES: Final = {"action": "extend", "metavar": "NODES", "type": _words}
_ARGUMENTS: Final[dict[Kind, dict[str, Any]]] = {
    Kind.TEXT: {},
    Kind.FLAG: {"action": "store_true"},
    Kind.TIME: {"metavar": "TIME", "type": seconds},
    Kind.COUNT: {"metavar": "N"},
    Kind.MEMORY: {"metavar": "SIZE", "type": _memory},
    Kind.LIST: {"action": "append"},
    Kind.UNITS: {"action": "append", "metavar": "UNIT"},
    Kind.SERVICES: {"action": "extend", "metavar": "SERVICE", "type": _words},
    Kind.NODES: _NODES,
    Kind.RANKING: _NODES,
}
_HINTS: Final = {"append": "; repeat the option for each", "extend": "; separate them by commas"}


def add_settings(parser: ArgumentParser) -> None:
    """Add an option for each setting, and those that say how to store them."""
    parser.usage = "%(prog)s NAME [OPTIONS]"
    titles = dict.fromkeys(setting.group for setting in SETTINGS)
    groups = {title: parser.add_argument_group(title.lower() or "units, addresses and checks") for title in titles}
    for setting in SETTINGS:
        details: dict[str, Any] = _ARGUMENTS[setting.kind] | ({"metavar": setting.metavar} if setting.metavar else {})
        if setting.kind is Kind.COUNT and unit_of(setting.key):
            details["type"] = Duration(setting.bounds[1], setting.bounds[0], whole=True)
        elif setting.kind is Kind.COUNT:
            details["type"] = number(setting.bounds[0], setting.label.lower(), setting.bounds[1])
        if setting.choices:
            details["choices"] = setting.choices
        text = explained(setting) + _HINTS.get(details.get("action", ""), "")
        if setting.kind is Kind.MEMORY:
            text += "; a size such as 4G works too"
        groups[setting.group].add_argument(f"--{setting.option}", dest=setting.key, default=None, help=text, **details)
    add_acknowledge(parser)
    parser.add_argument(
        "--dry-run", action="store_true", help="only ask the nodes, and show what would happen (`preview` with --json)"
    )
    parser.add_argument("--force", action="store_true", help="go ahead although the nodes object, or none can run it")


def add_acknowledge(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--acknowledge",
        metavar="ID",
        action="append",
        default=[],
        help="accept the risk that a warning or a refusal names by this id; repeat it for several",
    )


def setting_key(option: str) -> str:
    """Convert the argument of --clear."""
    keys = {setting.option: setting.key for setting in SETTINGS}
    if option not in keys:
        raise ArgumentTypeError(f"unknown setting {option!r}: expected one of {', '.join(keys)}")
    return keys[option]
