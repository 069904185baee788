"""Checks a ruleset, and turns it into the script that replaces a node's table.

The ruleset's own text is loaded only into empty network namespaces. The host gets nft's listing of the resulting table,
so no command in the text can reach another table.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final

from totemd.errors import OperatorError
from totemd.firewall.traffic import Traffic, matches, ssh_match
from totemd.record import record
from totemd.written import decode_text, plain_spaces

type Objects = dict[str, list[Any]]
"""The parts of a table in nft's JSON, by kind."""

TABLE: Final = "inet totemd"
REMOVAL: Final = f"add table {TABLE}\ndelete table {TABLE}\n"
TIMEOUT_S: Final = 20.0
ERROR_MAX: Final = 600

_GUARDS: Final = {"input": "totemd_input", "output": "totemd_output"}
_STATE_KEYS: Final = ("handle", "elem", "count", "packets", "bytes", "used")
_BYSTANDER: Final = "totemd_bystander"
_DESCRIBE: Final = f"nft add table inet {_BYSTANDER} && nft -f - && nft --json --stateless list ruleset"
_EXTEND: Final = f'nft -f - && printf %s "$1" | nft -f - && nft --stateless list table {TABLE}'


class FirewallError(OperatorError):
    """Raised when a ruleset is invalid, or cannot be checked or loaded."""


@record
class Compiled:
    """A script for `nft -f` that replaces the table in one transaction."""

    script: str
    filtered_ssh_ports: tuple[int, ...]
    """The ports of sshd on which the ruleset decides."""
    written: Objects
    """What the ruleset's own text defines."""
    table: Objects
    """What `script` loads."""


def run(command: list[str], text: str = "") -> str:
    """Run a command that needs nft, and return its output. Raise FirewallError with its first error."""
    if shutil.which("nft") is None:
        raise FirewallError("nft is not installed: install the package nftables")
    try:
        done = subprocess.run(
            command, input=text, capture_output=True, encoding="utf-8", errors="replace", timeout=TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise FirewallError(f"cannot run nft: {getattr(error, 'strerror', 'it takes too long')}") from None
    if done.returncode:
        first = done.stderr.strip().partition("\n")[0] or f"nft ended with status {done.returncode}"
        first = re.sub(r"^/dev/stdin:(\d+):[\d-]+: Error:", r"line \1:", first)
        hint = "; use iifname or oifname" if "Interface does not exist" in first else ""
        raise FirewallError(first[:ERROR_MAX] + hint)
    return done.stdout


def compile_ruleset(data: bytes, traffic: Traffic) -> Compiled:
    """Check a ruleset, and add the rules that let `traffic` pass. Raise FirewallError. This needs root."""
    text = _text_of(data)
    parsed = _parse(text)
    if any(chain["name"] in _GUARDS.values() for chain in parsed["chain"]):
        raise FirewallError(f"the chain names {' and '.join(_GUARDS.values())} are reserved")
    filtered = tuple(port for port in traffic.ssh_ports if any(_filters(rule, port, parsed) for rule in parsed["rule"]))
    # The same text in another empty namespace gives the rules the same handles.
    guards = "".join(f"{command}\n" for command in _guards(parsed, traffic, filtered))
    # `is_loaded` ignores the elements of sets, so this rule tells rulesets apart that differ only there.
    guards += f'add rule {TABLE} {_GUARDS["input"]} return comment "ruleset {sha256(data).hexdigest()[:16]}"\n'
    script = REMOVAL + run(["unshare", "--net", "sh", "-c", _EXTEND, "sh", guards], text)
    return Compiled(script, filtered, parsed, _verify(script))


def is_loaded(compiled: Compiled) -> bool:
    """Return whether this host's table has exactly the compiled rules, whatever its sets and counters hold."""
    with suppress(FirewallError, ValueError):
        listing = run(["nft", "--json", "--stateless", "--terse", "list", "table", *TABLE.split()])
        return _without_state(_by_kind(json.loads(listing)["nftables"])) == _without_state(compiled.table)
    return False


def _without_state(objects: Objects) -> Objects:
    kept: Objects = {}
    for kind, items in objects.items():
        for item in items:
            if item.get("name") != _BYSTANDER:
                kept.setdefault(kind, []).append({key: item[key] for key in item if key not in _STATE_KEYS})
    return kept


def _by_kind(items: list[Any]) -> Objects:
    objects: Objects = {"table": [], "chain": [], "rule": [], "set": [], "map": []}
    for item in items:
        for kind, value in item.items():
            is_bystander = kind != "table" and value.get("table") == _BYSTANDER
            objects.setdefault("table" if is_bystander else kind, []).append(value)
    return objects


def _text_of(data: bytes) -> str:
    try:
        text = plain_spaces(decode_text(data, "the ruleset"))
    except OperatorError as error:
        raise FirewallError(str(error)) from None
    # nft's output has no trace of an include, so look at the tokens: strings, comments and words.
    if "include" in re.findall(r'"[^"]*"|#[^\n]*|[A-Za-z_.][\w/.-]*', text):
        raise FirewallError("the ruleset must not include other files, which may differ between the nodes")
    return text + "\n"


def _parse(text: str) -> Objects:
    """Return the objects that `text` creates, by kind, after checking its tables and base chains."""
    try:
        items = json.loads(run(["unshare", "--net", "sh", "-c", _DESCRIBE], text))["nftables"]
    except ValueError, RecursionError:
        # nft 1.0.6 prints invalid JSON for a dormant table.
        raise FirewallError("nft cannot describe the ruleset; remove any flags from the table") from None
    parsed = _by_kind(items)
    tables = [f"{table['family']} {table.get('name')}" for table in parsed["table"]]
    if tables[:1] != [f"inet {_BYSTANDER}"]:
        raise FirewallError("the ruleset would remove other tables: leave out `flush ruleset`")
    if tables[1:] != [TABLE]:
        found = ", ".join(tables[1:])[:ERROR_MAX] or "none"
        raise FirewallError(f"the ruleset must define the table {TABLE} and no other; found {found}")
    if parsed["table"][1].get("flags"):
        raise FirewallError("the table must have no flags")
    for chain in parsed["chain"]:
        if "hook" in chain and (chain["type"] != "filter" or chain["hook"] not in (*_GUARDS, "forward")):
            raise FirewallError(
                f"chain {chain['name']} has type {chain['type']} and hook {chain['hook']}, but only type filter with "
                "hook input, output or forward is supported"
            )
    return parsed


def _guards(parsed: Objects, traffic: Traffic, filtered: tuple[int, ...]) -> Iterator[str]:
    """Yield the commands that add the accepting rules. An accept ends only one base chain, so each gets them."""
    for hook, guard in _GUARDS.items():
        is_input = hook == "input"
        ssh = {port: ssh_match(port, is_input=is_input) for port in traffic.ssh_ports}
        last = [ssh.pop(port) for port in filtered if is_input]
        yield f"add chain {TABLE} {guard}"
        for match in (*matches(traffic, is_input=is_input), *ssh.values()):
            yield f"add rule {TABLE} {guard} {match} accept"
        for name in (chain["name"] for chain in parsed["chain"] if chain.get("hook") == hook):
            yield f"insert rule {TABLE} {name} jump {guard}"
            ends = [rule["handle"] for rule in parsed["rule"] if rule["chain"] == name and _drops_all(rule)]
            place = f"insert rule {TABLE} {name} position {ends[0]}" if ends else f"add rule {TABLE} {name}"
            yield from (f"{place} {match} accept" for match in last)
    # The kernel activates a new chain's rules a moment before its policy.
    yield from (f"add rule {TABLE} {chain['name']} drop" for chain in parsed["chain"] if chain.get("policy") == "drop")


def _drops_all(rule: Any) -> bool:
    return {kind for each in rule["expr"] for kind in each} - {"counter", "log"} in ({"drop"}, {"reject"})


def _filters(rule: Any, port: int, parsed: Objects) -> bool:
    """Return whether a rule names the TCP destination `port`, and may do something other than accept the packet."""
    if not any(kind in each for each in rule["expr"] for kind in ("drop", "reject", "jump", "goto", "vmap")):
        return False
    named = {f"@{each['name']}": each.get("elem") for each in (*parsed["set"], *parsed["map"])}
    for each in rule["expr"]:
        test = each.get("match") or each.get("vmap") or {}
        key, values = test.get("left", test.get("key")), test.get("right", test.get("data"))
        is_port = test.get("op", "==") == "==" and "dport" in leaves(key) and "udp" not in leaves(key)
        if is_port and port in leaves(named.get(values) if isinstance(values, str) else values):
            return True
    return False


def leaves(value: object) -> Iterator[object]:
    """Yield the scalars in a JSON value, except the bounds of ranges and prefixes."""
    if isinstance(value, dict):
        value = [inner for key, inner in value.items() if key not in ("range", "prefix")]
    if isinstance(value, list):
        for inner in value:
            yield from leaves(inner)
    else:
        yield value


def _verify(script: str) -> Objects:
    """Check the final script too, because nft does not read back everything as it has listed it."""
    try:
        parsed = _parse(script)
    except FirewallError as error:
        raise FirewallError(f"nft cannot load its own listing of the ruleset: {error}") from None
    first = {rule["chain"]: rule["expr"] for rule in reversed(parsed["rule"])}
    for chain in parsed["chain"]:
        guard = _GUARDS.get(chain.get("hook"))
        if guard and first.get(chain["name"]) != [{"jump": {"target": guard}}]:
            raise FirewallError(f"chain {chain['name']} would filter the cluster's own traffic")
    return parsed
