"""The valid values of each directive of corosync.conf(5) and votequorum(5), and how totemd treats it.

The table itself is in `directives`. This module has its types, the validation of a single value, and suggestions for
misspelled keys.
"""

import difflib
import re
from enum import Enum

from totemd.config.model import CmapEntry, CmapType
from totemd.record import record


class Status(Enum):
    """Whether totemd obeys, ignores or refuses a corosync.conf directive."""

    OBEYED = "obeyed"
    BY_KNET = "totemd obeys the setting with transport knet, and ignores it with other transports"
    IGNORED = "totemd ignores the setting, and warns if the value differs from totemd's actual behaviour"
    REFUSED = "totemd does not implement the setting, and rejects any value that differs from its actual behaviour"


class Reload(Enum):
    """When a changed corosync.conf directive takes effect: on reload, or only after a restart."""

    EFFECTIVE = "takes effect"
    RESTART = "a new value takes effect when the daemon is restarted"
    TOGETHER = "a new value requires restarting the daemons of all nodes together"


@record
class Directive:
    """The schema of one corosync.conf setting: its type, allowed values, default and reload behaviour. The key
    `ring#_addr` stands for ring0_addr, ring1_addr and so on.
    """

    section: str
    key: str
    type: CmapType
    default: str
    """A human-readable description of the directive's default value."""
    minimum: int = 0
    """The lowest value allowed for an integer directive."""
    maximum: int = 0
    """The highest value allowed for an integer directive."""
    choices: tuple[str, ...] = ()
    """The values allowed for a string directive, or () if any text is allowed."""
    otherwise: str = ""
    """The fallback to use, as corosync does, if corosync.conf gives this setting a value that is not allowed.

    The allowed values are in `choices`. If the fallback is empty, any other value is an error.
    """
    transports: tuple[str, ...] = ("udp", "udpu", "knet")
    status: Status = Status.OBEYED
    harmless: tuple[str, ...] = ()
    """For a corosync.conf setting that totemd does not support, the values that it accepts without a warning.

    These values ask for behaviour that totemd has anyway.
    """
    note: str = ""
    """The text that tells the operator why totemd ignores or refuses the directive, and what to do."""
    reload: Reload = Reload.RESTART
    by_commands: bool = False
    """Whether only `totemctl cluster` writes this key. Such a key is never suggested as the correction of a typo."""
    aliases: tuple[tuple[str, str], ...] = ()
    """Alternative spellings of the directive's values, as (lowercase alias, value) pairs. Aliases match in any case."""
    aliases_text: str = ""
    """A description of the alternative spellings that the directive accepts, for error messages and the manual;
    empty to leave them unmentioned.
    """

    def canonical(self, text: str) -> str:
        """Return the standard spelling of a value, such as "off" for "false". A value that is not an alias is
        returned unchanged.
        """
        return dict(self.aliases).get(text.lower(), text)


_COMMON_MISTAKES = {
    "nodelist.node": {
        **dict.fromkeys(("id", "node_id", "node-id", "nodenumber"), "nodeid"),
        **dict.fromkeys(("addr", "address", "ip", "ipaddr", "ring_addr"), "ring0_addr"),
        **dict.fromkeys(("host", "hostname", "nodename"), "name"),
        **dict.fromkeys(("votes", "vote"), "quorum_votes"),
    },
    "totem": dict.fromkeys(("authkey", "auth_key", "authfile", "authkeyfile", "keypath", "key_path"), "keyfile"),
}
"""Wrong key names and their corrections, by section, such as "ip" for "ring0_addr". Fuzzy matching misses these."""

# If a user followed a hint from a misspelled keyfile to totem.key, the file's path would become the cluster's secret.
_NEVER_SUGGESTED = ("key",)
"""The settings that a "did you mean" hint never proposes."""

_NUMBERED_SECTIONS = ("nodelist.node", "removed.node", "totem.interface", "logging.logger_subsys")
"""Sections that can repeat, whose cmap path therefore ends in a number or a name."""

INTEGER_RANGES = {
    CmapType.U8: (0, 2**8 - 1),
    CmapType.U16: (0, 2**16 - 1),
    CmapType.I32: (-(2**31), 2**31 - 1),
    CmapType.U32: (0, 2**32 - 1),
    CmapType.U64: (0, 2**63 - 1),
}
"""The (minimum, maximum) that corosync.conf allows for each integer type. U64 ends at 2**63 - 1, because corosync
parses numbers as signed.
"""

WORD_SIZE_MAX = 60
"""Maximum length of an unknown word that gets a spelling suggestion. Longer words are slow to match
and are not typos."""

_INTEGER = re.compile(r"[+-]?[0-9]{1,19}")


def typed(directive: Directive, text: str) -> CmapEntry:
    """Convert `text` to the directive's type. Raise ValueError that says what was found and what is allowed."""
    text = directive.canonical(text)
    if directive.type is CmapType.STRING:
        if directive.choices and text not in directive.choices:
            if directive.otherwise:
                return CmapEntry(CmapType.STRING, directive.otherwise)
            raise ValueError(f'expected {_join_with_or(directive.choices)}, but "{text}" was given')
        return CmapEntry(CmapType.STRING, text)
    number = int(text) if _INTEGER.fullmatch(text) else None
    if number is None or not directive.minimum <= number <= directive.maximum:
        allowed = f"({directive.minimum}..{directive.maximum})"
        if directive.aliases_text:
            allowed += f" or {directive.aliases_text}"
        raise ValueError(f'expected an integer in range {allowed}, but "{text}" was given')
    return CmapEntry(directive.type, number)


def _join_with_or(words: tuple[str, ...]) -> str:
    return words[0] if len(words) == 1 else f"{', '.join(words[:-1])} or {words[-1]}"


_LINK_ADDRESS = re.compile(r"ring([0-9]{1,3})_addr")


def link_number(key: str) -> int | None:
    """Return the X of `ringX_addr`, or None for any other key."""
    found = _LINK_ADDRESS.fullmatch(key)
    return int(found.group(1)) if found else None


class Schema:
    """The set of all known corosync.conf options, which can be looked up by section and key."""

    def __init__(self, directives: tuple[Directive, ...], free_sections: tuple[str, ...]) -> None:
        self.directives = directives
        self.free_sections = free_sections
        """The corosync.conf sections that only corosync-qdevice reads. totemd keeps their values as strings, without
        validation.
        """
        self._by_place = {(directive.section, directive.key): directive for directive in directives}
        self._sections = {directive.section for directive in directives} | set(free_sections)

    def find(self, section: str, key: str) -> Directive | None:
        """Return the directive for `key` in `section`, or None if it is unknown."""
        if section == "nodelist.node" and link_number(key) is not None:
            key = "ring#_addr"
        return self._by_place.get((section, key))

    def of_key(self, key: str) -> Directive | None:
        """Return the directive for a cmap key, or None if there is none."""
        section, _, name = key.rpartition(".")
        parent = section.rpartition(".")[0]
        return self.find(parent if parent in _NUMBERED_SECTIONS else section, name)

    def is_free(self, section: str) -> bool:
        """Return whether a corosync.conf section is exempt from validation because it, or a parent section, belongs
        to corosync-qdevice.
        """
        return any(section == free or section.startswith(free + ".") for free in self.free_sections)

    def knows_section(self, section: str) -> bool:
        """Return whether `section` or any of its subsections has a known directive."""
        return self.is_free(section) or any(s == section or s.startswith(section + ".") for s in self._sections)

    def nearest_key(self, section: str, key: str) -> str:
        """Return a hint for an unknown key: the section where it belongs, the closest spelling, or ""."""
        key = key.lower()
        lowercase_match = self.find(section, key)
        if lowercase_match is not None and not lowercase_match.by_commands:
            return f"did you mean {key}?"
        if link_number(key) is not None:
            key = "ring#_addr"
        usual = _COMMON_MISTAKES.get(section, {}).get(key)
        if usual is not None:
            return f"did you mean {usual}?"
        elsewhere = [found.section for found in self.directives if found.key == key and found.section != section]
        if elsewhere:
            return f"this key belongs in section {elsewhere[0]}"
        here = tuple(
            directive.key
            for directive in self.directives
            if directive.section == section and not directive.by_commands and directive.key not in _NEVER_SUGGESTED
        )
        return _closest(key, here, "did you mean {}?")

    def nearest_section(self, section: str) -> str:
        """Return a spelling hint for an unknown section, or ""."""
        return _closest(section.lower(), tuple(sorted(self._sections)), "did you mean {}?")


def _closest(word: str, known: tuple[str, ...], text: str) -> str:
    if len(word) > WORD_SIZE_MAX:
        return ""
    found = difflib.get_close_matches(word, known, n=1, cutoff=0.6)
    return text.format(found[0]) if found else ""
