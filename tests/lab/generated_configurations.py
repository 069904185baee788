"""Generates valid corosync.conf texts from the table of directives, so that a new directive is covered at once."""

import re
from collections.abc import Mapping
from contextlib import suppress
from random import Random

from totemd.config import CmapType, Configuration, load
from totemd.config.directives import SCHEMA
from totemd.config.schema import Directive, Status
from totemd.errors import ConfigError

NAMES = ("hake", "ling", "tope")

_TEXTS = {
    "uid": ("daemon", "bin"),
    "gid": ("daemon", "4711"),
    "process_groups": ("chat", "chat orders"),
    "cluster_name": ("sea", "production_database"),
    "keyfile": ("/nonexistent/key",),
    "state_dir": ("/nonexistent/state",),
    "logfile": ("/var/log/nonexistent/ring.log", "/nonexistent/ring.log"),
    "subsys": ("CPG", "QUORUM"),
    "bindnetaddr": ("127.0.0.0",),
    "mcastaddr": ("239.255.7.7",),
    "priority": ("min", "3"),
    "auto_tie_breaker_node": ("lowest", "highest"),
    "model": ("net",),
}
"""Values for the directives that take free text. A new one that totemd obeys needs a row."""

_WRITTEN_BY_COMMANDS = ("nodelist.node", "removed.node", "quorum.witness")


def _values(directive: Directive, *, with_extremes: bool) -> tuple[object, ...]:
    if directive.choices:
        return directive.choices
    if directive.type is CmapType.STRING:
        return _TEXTS[directive.key] if directive.status is Status.OBEYED else directive.harmless or ("text",)
    default = re.match(r"\d+(?![.\d])", directive.default)
    usual = (int(default[0]), int(default[0]) * 9 // 10) if default else ()
    extremes = directive.minimum, 1, 300, directive.maximum
    return usual + extremes if with_extremes else usual


def _lines(settings: Mapping[str, object]) -> list[str]:
    lines = []
    sections: dict[str, dict[str, object]] = {}
    for path, value in settings.items():
        name, _, rest = path.partition(".")
        if rest:
            sections.setdefault(name, {})[rest] = value
        elif value is not None:
            lines.append(f"{name}: {value}")
    for name, inner in sections.items():
        if body := _lines(inner):
            lines += [f"{name} {{", *(f"    {line}" for line in body), "}"]
    return lines


def _text(settings: Mapping[str, object]) -> str:
    lines = [*_lines(settings), "nodelist {"]
    for nodeid, name in enumerate(NAMES, 1):
        lines += _lines({"node.ring0_addr": f"127.0.0.{nodeid}", "node.nodeid": nodeid, "node.name": name})
    return "\n".join([*lines, "}", ""])


def load_on_old_host(text: str) -> Configuration:
    """Load `text` as its first node would, on a host that has every user and group."""
    return load(
        text,
        file="corosync.conf",
        resolve=lambda name, version: [],
        local_addresses=["127.0.0.1"],
        local_override="1",
        resolve_user=len,
        resolve_group=len,
    )


def generate(seed: int, fixed: Mapping[str, object], *, with_extremes: bool, share: float = 1) -> str:
    """Return a ring of NAMES on loopback that is configured by hand, and sets `share` of the directives that it can.

    `fixed` has the settings that are not drawn. None leaves out a setting or a section.
    """
    random = Random(seed)
    settings = {"totem.version": 2, "logging.logger_subsys.subsys": "CPG", **fixed}
    for directive in random.sample(SCHEMA.directives, round(share * len(SCHEMA.directives))):
        path = f"{directive.section}.{directive.key}"
        is_fixed = path in fixed or directive.section in fixed
        if is_fixed or directive.by_commands or directive.section in _WRITTEN_BY_COMMANDS:
            continue
        if values := _values(directive, with_extremes=with_extremes):
            extended = {**settings, path: random.choice(values)}
            # The value may contradict an earlier one.
            with suppress(ConfigError):
                load_on_old_host(_text(extended))
                settings = extended
    return _text(settings)
