"""Works out from nft's JSON which connections from other hosts a table admits.

A condition that depends on more than addresses, ports and the connection's state, such as a rate, an interface or a
dynamic set, may go either way. So a connection can be among both the admitted and the refused ones.
"""

from collections.abc import Iterator
from ipaddress import ip_address, ip_network
from typing import Any, Final, NamedTuple

from totemd.firewall.regions import LAST, Algebra, Region, Span, box, fold
from totemd.firewall.ruleset import Objects, leaves

# The coordinates of a connection. INNER_PORT is the container's port to which the host forwards PORT.
PORT, INNER_PORT, ADDRESS, CLIENT, CLIENT_PORT = range(5)

ELEMENTS_MAX: Final = 1000
"""A larger set may match anything."""

_CLIENT_PORTS: Final = (32768, 60999)
_LOOPBACK: Final = {4: (127 << 24, (128 << 24) - 1), 6: (1, 1)}
_INNER_INTERFACES: Final = ("lo", "podman0", "cni-podman0", "docker0")
_HEADERS: Final = ("ip", "ip6", "tcp", "udp", "udplite", "sctp", "dccp", "icmp", "icmpv6", "igmp", "esp", "ah", "frag")
_REJECTED: Final = {"icmp": "ip", "icmpv6": "ip6", "tcp reset": "tcp"}
_VERDICTS: Final = ("accept", "drop", "reject", "return", "continue", "jump", "goto")
_CONNTRACK_PRIORITY: Final = -200


class Verdict(NamedTuple):
    """The connections that may succeed, and those that may fail."""

    admitted: Region
    refused: Region


class _Effect(NamedTuple):
    """The packets that some rules may accept, drop, return to the calling chain, or leave to the next rule."""

    accepted: Region = False
    dropped: Region = False
    returned: Region = False
    undecided: Region = False


_NO_EFFECT: Final = _Effect(undecided=True)
_ANY_EFFECT: Final = _Effect(True, True, True, True)


class _Unknown(Exception):
    """Raised for a condition that may go either way."""


def judge(
    table: Objects, version: int, protocol: str = "tcp", *, is_forwarded: bool = False, is_outgoing: bool = False
) -> Verdict:
    """Follow a TCP handshake, or one UDP datagram, through the table. Raise TooComplex.

    With `is_outgoing`, the host of the table is the client.
    """
    sets, addresses = Algebra(), (0, 2**32 - 1 if version == 4 else LAST)
    ports = {PORT: (1, 65535), INNER_PORT: (0, 65535), CLIENT_PORT: _CLIENT_PORTS}
    admitted = box({**ports, ADDRESS: addresses, CLIENT: addresses})
    admitted = sets.both(admitted, sets.outside(box({CLIENT: _LOOPBACK[version]})))
    refused: Region = False
    rules: Objects = {}
    for rule in table["rule"]:
        rules.setdefault(rule["chain"], []).append(rule["expr"])
    named = _fixed_elements(table)
    is_tracked = not any("notrack" in each for rule in table["rule"] for each in rule["expr"])
    to_server = "output" if is_outgoing else "input"
    to_client = "input" if is_outgoing else "output"
    handshake = [(to_server, {"syn"}), (to_client, {"syn", "ack"}), (to_server, {"ack"})]
    for hook, flags in handshake if protocol == "tcp" else handshake[:1]:
        for chain in table["chain"]:
            if chain.get("hook") != ("forward" if is_forwarded else hook):
                continue
            fields = _fields(version, protocol, hook, flags, is_forwarded=is_forwarded)
            if not is_tracked or (chain["hook"] == "output" and chain["prio"] <= _CONNTRACK_PRIORITY):
                fields = {name: value for name, value in fields.items() if not name.startswith("ct ")}
            effect = _Packet(rules, named, sets, fields).through(chain["name"], then=chain["policy"])
            refused = sets.either(refused, sets.both(admitted, effect.dropped))
            admitted = sets.both(admitted, effect.accepted)
    return Verdict(admitted, refused)


def _fixed_elements(table: Objects) -> Objects:
    """Return the elements of the sets and maps that neither packets nor time change, by "@NAME"."""
    updated = set(leaves([each for rule in table["rule"] for each in rule["expr"] if "set" in each]))
    return {
        f"@{one['name']}": one.get("elem", [])
        for one in (*table["set"], *table["map"])
        if f"@{one['name']}" not in updated and {"dynamic", "timeout"}.isdisjoint(leaves(one.get("flags")))
    }


def _fields(version: int, protocol: str, hook: str, flags: set[str], *, is_forwarded: bool) -> dict[str, object]:
    """Describe a packet: each field is a coordinate, a set of flags, a list of spellings, or values that it is not."""
    ip, is_reply = "ip" if version == 4 else "ip6", flags == {"syn", "ack"}
    client, server = "ds" if is_reply else "sd"
    fields: dict[str, object] = {
        f"{ip} {client}addr": CLIENT,
        "meta nfproto": [f"ipv{version}"],
        "meta protocol": [ip],
        "meta pkttype": ["host"],
        f"{protocol} flags": flags,
        "ct state": {"established" if "ack" in flags else "new"},
        "ct status": {"dnat"} if is_forwarded else set(),
        "ct direction": ["reply" if is_reply else "original"],
        "ct original proto-dst": PORT,
        f"ct original {ip} daddr": ADDRESS,
        f"ct original {ip} saddr": CLIENT,
    }
    if not is_forwarded:
        fields[f"{ip} {server}addr"] = ADDRESS
    for header in (protocol, "th"):
        fields |= {
            f"{header} {client}port": CLIENT_PORT,
            f"{header} {server}port": INNER_PORT if is_forwarded else PORT,
        }
    for name in ("meta l4proto", "ct protocol", "ip protocol" if version == 4 else "ip6 nexthdr"):
        fields[name] = [protocol, 6 if protocol == "tcp" else 17]
    interface = "meta oif" if hook == "output" else "meta iif"
    return fields | dict.fromkeys((interface, f"{interface}name"), _INNER_INTERFACES)


class _Packet:
    """The same packet of all connections at once."""

    def __init__(self, rules: Objects, named: Objects, sets: Algebra, fields: dict[str, object]) -> None:
        self._rules, self._named, self._sets, self._fields = rules, named, sets, fields
        self._absent = set(_HEADERS) - {name.split()[0] for name in fields}
        self._chains: dict[str, _Effect] = {}

    def through(self, chain: str, then: str) -> _Effect:
        """Return the effect of a chain, with the verdict `then` for the packets that leave it."""
        if chain not in self._chains:
            rules = list(map(self._rule, self._rules.get(chain, ())))
            accepted, dropped, *rest = fold(self._sequence, rules, _NO_EFFECT)
            self._chains[chain] = _Effect(accepted, dropped, undecided=self._sets.either(*rest))
        return self._sequence(self._chains[chain], self._verdict({then: None}))

    def _sequence(self, first: _Effect, second: _Effect) -> _Effect:
        later = (self._sets.both(first.undecided, each) for each in second)
        return _Effect(*map(self._sets.either, first._replace(undecided=False), later, strict=False))

    def _choice(self, branches: list[tuple[Region, _Effect]]) -> _Effect:
        parts = ([self._sets.both(region, each) for each in effect] for region, effect in branches)
        return _Effect(*(self._sets.either(*column) for column in zip(*parts, strict=True)))

    def _rule(self, statements: list[Any]) -> _Effect:
        matched: Region = True
        effect, is_certain = _NO_EFFECT, True
        for statement in statements:
            # nft prints plain text for a statement that has no JSON form.
            kind, value = next(iter(statement.items())) if isinstance(statement, dict) else ("xt", {})
            if kind in ("match", "vmap") and self._lacks(value.get("left", value.get("key"))):
                return _NO_EFFECT
            if kind == "match":
                try:
                    matched = self._sets.both(matched, self._match(value["left"], value["op"], value["right"]))
                except _Unknown:
                    is_certain = False
            elif kind in _VERDICTS or kind == "vmap":
                effect = self._lookup(value["key"], value["data"]) if kind == "vmap" else self._verdict(statement)
                break
            elif kind in ("queue", "synproxy", "xt") or (kind == "mangle" and "payload" in value["key"]):
                effect = _ANY_EFFECT
                break
            elif kind not in ("counter", "log"):
                is_certain = False
        return self._choice([(matched, effect), (not is_certain or self._sets.outside(matched), _NO_EFFECT)])

    def _verdict(self, statement: dict[str, Any]) -> _Effect:
        ((kind, value),) = statement.items()
        if kind in ("jump", "goto"):
            return self.through(value["target"], "continue" if kind == "jump" else "return")
        # nft leaves out the condition that the type of a rejection implies.
        if kind == "continue" or (value and _REJECTED.get(value.get("type")) in self._absent):
            return _NO_EFFECT
        return _Effect(kind == "accept", kind in ("drop", "reject"), kind == "return")

    def _lookup(self, key: Any, data: Any) -> _Effect:
        try:
            pairs = self._elements(data)
        except _Unknown:
            return _ANY_EFFECT
        branches: list[tuple[Region, _Effect]] = []
        found, otherwise = [], _NO_EFFECT
        for value, verdict in pairs:
            if value == "*":
                otherwise = self._verdict(verdict)
                continue
            try:
                found.append(self._equal(key, value))
                branches.append((found[-1], self._verdict(verdict)))
            except _Unknown:
                branches.append((True, self._verdict(verdict)))
        return self._choice([*branches, (self._sets.outside(self._sets.either(*found)), otherwise)])

    def _lacks(self, key: Any) -> bool:
        return any(_name(part).partition(" ")[0] in self._absent for part in _parts(key))

    def _match(self, key: Any, operator: str, value: Any) -> Region:
        field = self._fields.get(_name(key))
        if operator in ("==", "!="):
            equal = self._sets.either(*(self._equal(key, each) for each in self._elements(value)))
            return equal if operator == "==" else self._sets.outside(equal)
        if operator in ("in", "!") and isinstance(field, set) and (_name(key) != "ct status" or value == "dnat"):
            return field.isdisjoint(_flags(value)) == (operator == "!")
        if operator in ("<", "<=", ">", ">=") and isinstance(field, int):
            bound, is_strict = _span(value)[0], "=" not in operator
            return box({field: (0, bound - is_strict) if "<" in operator else (bound + is_strict, LAST)})
        raise _Unknown

    def _elements(self, value: Any) -> list[Any]:
        elements = value["set"] if isinstance(value, dict) and "set" in value else [value]
        if isinstance(value, str) and value.startswith("@"):
            elements = self._named.get(value, [])
        # An empty set is there to be filled by some program.
        if not 0 < len(elements) <= ELEMENTS_MAX:
            raise _Unknown
        return list(elements)

    def _equal(self, key: Any, value: Any) -> Region:
        if isinstance(value, dict) and "elem" in value and "limit" not in value["elem"]:
            value = value["elem"]["val"]
        if value == "*":
            raise _Unknown
        if "concat" in key and isinstance(value, dict) and "concat" in value:
            return self._sets.both(*map(self._equal, key["concat"], value["concat"], strict=False))
        if "&" in key and _name(key["&"][0]) == "tcp flags":
            return _flags(self._fields["tcp flags"]) & _flags(key["&"][1]) == _flags(value)
        field = self._fields.get(_name(key))
        if isinstance(field, int):
            return box({field: _span(value)})
        if isinstance(field, set) and _name(key) != "ct status" and not isinstance(value, list):
            return field == _flags(value)
        if isinstance(field, list) and isinstance(value, str | int):
            return value in field
        if isinstance(field, tuple) and value in field:
            return False
        raise _Unknown


def _parts(key: Any) -> Iterator[Any]:
    for part in key.get("concat", key.get("&", [])[:1]) if isinstance(key, dict) else ():
        yield from _parts(part)
    yield key


def _name(key: Any) -> str:
    match key:
        case {"payload": {"protocol": header, "field": field}} | {"exthdr": {"name": header, "field": field}}:
            return f"{header} {field}"
        case {"ct": {"key": field, "dir": direction}}:
            return f"ct {direction} {field}"
        case {"ct": {"key": field}} | {"meta": {"key": field}}:
            return f"{next(iter(key))} {field}"
    return ""


def _flags(value: Any) -> set[object]:
    flags = value if isinstance(value, set) else set(leaves(value)) - {0}
    if not all(isinstance(flag, str) for flag in flags) or (isinstance(value, dict) and "|" not in value):
        raise _Unknown
    return flags


def _span(value: Any) -> Span:
    try:
        match value:
            case int() | str():
                return int(ip_address(value)), int(ip_address(value))
            case {"range": [first, last]}:
                return _span(first)[0], _span(last)[1]
            case {"prefix": {"addr": str(address), "len": length}}:
                network = ip_network((address, length), strict=False)
                return int(network[0]), int(network[-1])
    except ValueError:
        pass
    raise _Unknown
