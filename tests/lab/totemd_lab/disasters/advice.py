"""Reads advice as an administrator would: which commands to type, and on which hosts.

A command stands in backticks, or ends at punctuation or at an English word such as "on". Its host is named in the same
clause: "on n2", "on n2 (2)", "on node 2", "on n2, n3", "there", "on another node", "on all nodes" or "on the new host".
Otherwise it is the host that printed the advice.
"""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

_PROGRAMS = r"(?:totemctl|systemctl|systemd-tmpfiles|chown|chmod|chattr|mount|mv|rm|cp|touch|ip) "
_PROSE = "on|and|or|here|there|first|then|to|as|with|if|instead|again|once|while|when|in|for|from|shows|lets|now"
_END = rf"(?= (?:{_PROSE})\b|[,.:]? *$|[,.:] |\)| \(|  )"
_COMMAND = re.compile(rf"`({_PROGRAMS}[^`]+)`|(?<![\w`/-])((?:totemctl|systemctl) .+?){_END}")
_CLAUSE_END = re.compile(r"(?:;|\.(?= )|,? (?:and )?then\b|, or\b|, and\b)(?=(?:[^`]*`[^`]*`)*[^`]*$)")
_LOOKS = re.compile(r"systemctl status|ip -|totemctl (history|status|(cluster|files|service) (status|nodes))|.* --help")
_NODE = r"(?:nodes? )?(?:n\d+ \(\d+\)|n?\d+\b)"
_NODES = rf"{_NODE}(?:(?:,| and) {_NODE})*"


class Step(NamedTuple):
    """A command, and the host on which to type it."""

    host: str
    command: str


def steps_in(text: str, here: str, members: Sequence[str], roles: Mapping[str, str]) -> list[Step]:
    """Return the steps that `text`, printed on the host `here`, asks for. Commands that only show a state are left out.

    `members` are the running nodes. `roles` maps phrases such as "the new host" to hosts. If the text has "To do:"
    lines, only those count.
    """
    steps: list[Step] = []
    mentioned, carried = [here], ""
    # The events that `why` quotes name their reporter.
    for line in re.sub(r"(?m)^  \d{4}-.*", "", text).splitlines():
        # "On n2, run:" also applies to the indented lines below it.
        carried = carried if line.startswith(" ") else ""
        for clause in _CLAUSE_END.split(line):
            prose = f"{carried} {_COMMAND.sub('', clause)}"
            mentioned = _named(prose, r"\b(?=n\d|node)") or mentioned
            for quoted, bare in _COMMAND.findall(clause) if "To do:" in line or "To do:" not in text else ():
                if not _LOOKS.match(quoted or bare):
                    steps += [Step(host, quoted or bare) for host in _hosts(prose, here, mentioned, members, roles)]
        if line.endswith(":") and not line.startswith(" "):
            carried = prose
    return list(dict.fromkeys(steps))


def _named(prose: str, before: str) -> list[str]:
    found = re.search(rf"{before}({_NODES})", prose, re.IGNORECASE)
    names = re.findall(r"n?(\d+)(?: \(\d+\))?", found[1]) if found else []
    return [f"n{number}" for number in names]


def _hosts(prose: str, here: str, mentioned: list[str], members: Sequence[str], roles: Mapping[str, str]) -> list[str]:
    def says(pattern: str) -> bool:
        return re.search(rf"\b(?:{pattern})\b", prose, re.IGNORECASE) is not None

    others = [name for name in members if name != here]
    if hosts := [host for phrase, host in roles.items() if says(f"on {phrase}")] or _named(prose, r"\bon "):
        return hosts
    if says("on (each|every|all) other|on the other nodes"):
        return others
    if says("on (each|every|all|both)"):
        return list(members)
    if says("on (another|the other|a member|a (running|healthy|working|remaining) |one of)"):
        return others[:1]
    return mentioned if says("there|on (that|those)") else [here]
