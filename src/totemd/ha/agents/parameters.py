"""An agent's parameters: as a definition sets them, and as the agent's meta-data describes them. No IO.

All users can read the error messages, so these never quote a value or a line.
"""

import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from typing import Final
from xml.etree import ElementTree

from totemd.errors import OperatorError
from totemd.written import normalized

_SETTING: Final = re.compile(r"([A-Za-z_][A-Za-z0-9_.-]*)\s*=(.*)")
_QUOTED: Final = re.compile(r"""(?:"([^"]*)"|'([^']*)')(?:\s+#.*)?""")
_COMMENT: Final = re.compile(r"\s#.*")
_BOOLEANS: Final = ("true", "false", "yes", "no", "on", "off", "1", "0")


def parse(path: str, text: str) -> tuple[str, dict[str, str]]:
    """Return a definition's first line, which names the agent, and its `name=value` lines. Raises OperatorError."""
    agent, values = "", dict[str, str]()
    for number, line in enumerate(map(str.strip, normalized(text).split("\n")), 1):
        where = f"{path}, line {number}"
        if not line or line.startswith("#"):
            continue
        if not agent:
            agent = _COMMENT.sub("", line).strip()
            if not re.fullmatch(r"\w[\w.:-]*", agent, re.ASCII):
                raise OperatorError(f"{where}: the first line must be just the agent's name")
        elif not (setting := _SETTING.fullmatch(line)):
            raise OperatorError(f"{where}: expected name=value")
        elif setting[1] in values:
            raise OperatorError(f"{where}: {setting[1]} is set twice")
        else:
            values[setting[1]] = _value(where, setting[2])
    if not agent:
        raise OperatorError(f"{path} names no agent")
    return agent, values


def _value(where: str, text: str) -> str:
    if quoted := _QUOTED.fullmatch(text.strip()):
        return quoted[1] or quoted[2] or ""
    value = _COMMENT.sub("", text).strip()
    if value.startswith(tuple("\"'\u2018\u201c\u201e")):
        raise OperatorError(f"{where}: a quoted value must begin and end with the same straight quote")
    if re.search(r"\s\w+=|\\$", value):
        raise OperatorError(f"{where}: write one name=value on each line, or put the value in quotes")
    return value


class Metadata:
    """What a resource agent or a fence agent says about itself."""

    def __init__(self, agent: str, xml: str) -> None:
        """Raises OperatorError."""
        self._agent = agent
        try:
            root = ElementTree.fromstring(xml.strip())
        except (ElementTree.ParseError, ValueError) as error:
            raise OperatorError(f"the meta-data of {agent} is not valid XML ({error})") from None
        self._parameters = {one.get("name", ""): one for one in root.iterfind("parameters/parameter")}
        self.actions = {one.get("name", ""): one.attrib for one in reversed(root.findall("actions/action"))}
        """The attributes of the first action of each name."""

    def has_parameter(self, name: str) -> bool:
        return name in self._parameters

    def check(self, path: str, values: Mapping[str, str], supplied: Collection[str] = ()) -> None:
        """Raise OperatorError for an unknown, missing or invalid parameter. The caller adds those in `supplied`."""
        for name, value in values.items():
            if name not in self._parameters:
                close = get_close_matches(name.lower(), self._parameters, 1)
                hint = f"did you mean {close[0]}?" if close else f"it has: {', '.join(self._parameters) or 'none'}"
                raise OperatorError(f"{path}: {self._agent} has no parameter {name}; {hint}")
            if value and (expected := self._expected(name, value)):
                raise OperatorError(f"{path}: {name} must be {expected}")
        given = {*supplied, *filter(values.get, values)}
        for name, one in self._parameters.items():
            is_former = one.get("deprecated") == "1" or one.find("deprecated") is not None
            is_needed = one.get("required") == "1" and not (is_former or self._content(name).get("default"))
            if is_needed and given.isdisjoint((name, one.get("obsoletes"))):
                raise OperatorError(f"{path}: {self._agent} needs a line {name}=VALUE")

    def spelled(self, name: str, value: str) -> str:
        """Return a checked value in the case that the agent expects. Most take `Yes` for false."""
        content = self._content(name)
        default = content.get("default", "")
        known = [option.get("value", "") for option in content.iter("option")]
        if content.get("type") == "boolean" or default in _BOOLEANS:
            known += [default, *_BOOLEANS]
        if value in known:
            return value
        return next((word for word in known if word.lower() == value.lower()), value)

    def _content(self, name: str) -> ElementTree.Element:
        return next(self._parameters[name].iter("content"), ElementTree.Element("content"))

    def _expected(self, name: str, value: str) -> str:
        content = self._content(name)
        kind, default = content.get("type"), content.get("default", "")
        options = [one.get("value", "") for one in content.iter("option")]
        if options and value.lower() not in map(str.lower, options):
            return f"one of: {', '.join(options)}"
        # Agents are loose with types, as their own defaults show.
        if kind == "boolean" and default.lower() in ("", *_BOOLEANS) and value.lower() not in _BOOLEANS:
            return "" if self._mentions(name, value) else "true or false"
        if kind == "integer" and re.match(r"-?\d|$", default) and not re.match(r"-?[0-9]", value):
            return "" if self._mentions(name, value) else "a number"
        return ""

    def _mentions(self, name: str, value: str) -> bool:
        """Return whether the description has this word, as that of Filesystem's boolean force_unmount has "safe"."""
        return value in re.findall(r"[\w-]+", self._parameters[name].findtext("longdesc", ""))
