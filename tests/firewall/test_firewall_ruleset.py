"""Generated rulesets are checked, loaded into a throw-away network namespace, and judged by real packets."""

import json
import random
import re
import sys
from contextlib import ExitStack, closing
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from totemd.daemon.net.host_prober import UNUSED_PORT_OFFSET
from totemd.diagnosis.doctor.network import PORT_DISTANCE
from totemd.firewall import nftables_unit, traffic
from totemd.firewall.endpoints import Endpoint
from totemd.firewall.regions import Algebra, box
from totemd.firewall.review import Review, openings
from totemd.firewall.ruleset import compile_ruleset
from totemd.firewall.verdicts import judge
from totemd.record import replace
from totemd_lab.places import Bridge, Namespace, run
from totemd_lab.requirements import require

pytestmark = pytest.mark.root

EXAMPLES = Path(__file__).parents[2] / "examples/firewall"
NODE, PEER, STRANGER = ({4: f"10.9.0.{number}", 6: f"fd09::{number}"} for number in (1, 2, 3))
CONFIGURATION = {
    "totem.transport": "udp",
    "totem.interface.0.mcastport": 6000,
    "totem.join_port": 7000,
    "quorum.witness.port": 7001,
    "nodelist.node.0.ring0_addr": PEER[4],
    "nodelist.node.0.ring1_addr": PEER[6],
}
SSH = 2222
TRAFFIC = traffic.traffic_of([CONFIGURATION], (SSH,))
OTHER = "table inet other {\n\tchain keep {\n\t}\n}\n"

COMPILE = """
import json, sys
from totemd.firewall.ruleset import FirewallError, compile_ruleset
from totemd.firewall.traffic import traffic_of
keys, ssh, texts = json.load(sys.stdin)
for text in texts:
    try:
        print(json.dumps([compile_ruleset(text.encode("latin-1"), traffic_of([keys], (ssh,))).script, ""]))
    except FirewallError as error:
        print(json.dumps(["", str(error)]))
"""

# Sockets belong to the namespace in which they were created, so one process can be both ends.
PROBE = """
import ctypes, json, os, select, socket, sys, time
def opened(pid, address, kind, port):
    descriptor = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY)
    assert ctypes.CDLL(None).setns(descriptor, 0) == 0
    one = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind | socket.SOCK_NONBLOCK)
    one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    one.bind((address, port))
    return one
servers, clients = [], []
for (source, source_pid, source_port), (target, target_pid), protocol, port, _ in (cases := json.load(sys.stdin)):
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    # A list stands for a forwarded port.
    address, port, inner_port = port if isinstance(port, list) else (target, port, port)
    servers.append(opened(target_pid, target, kind, inner_port))
    clients.append(opened(source_pid, source, kind, source_port))
    if protocol == "tcp":
        servers[-1].listen()
        clients[-1].connect_ex((address, port))
    else:
        try:
            clients[-1].sendto(bytes(4000), (target, port))
        except PermissionError:
            pass
wanted, deadline = [server for server, case in zip(servers, cases) if case[-1]], time.monotonic() + 5
while len(select.select(wanted, (), (), 0)[0]) < len(wanted) and time.monotonic() < deadline:
    time.sleep(0.01)
time.sleep(0.1)
print(json.dumps([bool(select.select([server], (), (), 0)[0]) for server in servers]))
"""


class Network:
    """A node with the firewall, another node, and a host outside the cluster."""

    def __init__(self, stack):
        bridge = stack.enter_context(closing(Bridge()))
        self.pids, self.places = {}, []
        # The kernel would repeat source ports, and conntrack may count such a connection as established.
        self.ports = iter(range(41000, 65536))
        for addresses in (NODE, PEER, STRANGER):
            place = stack.enter_context(closing(Namespace(mounts=())))
            bridge.attach(place, f"{addresses[4]}/24")
            run(place, ["ip", "address", "add", f"{addresses[6]}/64", "dev", "eth0", "nodad"])
            self.pids |= dict.fromkeys(addresses.values(), place.pid)
            self.places.append(place)
        self.node = self.places[0]
        run(self.node, ["nft", "-f", "-"], text_in=OTHER)

    def compile(self, texts, keys=CONFIGURATION):
        given = json.dumps([keys, SSH, texts])
        done = run(self.node, [sys.executable, "-c", COMPILE], text_in=given, timeout_s=200)
        return [json.loads(line) for line in done.stdout.splitlines()]

    def load(self, script):
        run(self.node, ["nft", "-f", "-"], text_in=script)
        assert run(self.node, ["nft", "list", "tables"]).stdout == "table inet other\ntable inet totemd\n"
        assert run(self.node, ["nft", "list", "table", "inet", "other"]).stdout == OTHER
        for place in self.places:
            run(place, ["ip", "neighbour", "flush", "all"])

    def wrong(self, cases):
        """Return those of the (source, target, protocol, port, passes) that real packets contradict."""
        given = [[[one, self.pids[one], next(self.ports)], [to, self.pids[to]], *rest] for one, to, *rest in cases]
        got = json.loads(run(self.node, [sys.executable, "-c", PROBE], text_in=json.dumps(given)).stdout)
        return [case for case, passed in zip(cases, got, strict=True) if case[-1] != passed]


@pytest.fixture
def network(request):
    require(request.node)
    with ExitStack() as stack:
        yield Network(stack)


def cluster_traffic():
    for version in (4, 6):
        node, peer, stranger = NODE[version], PEER[version], STRANGER[version]
        for port in (6000, 6014, 6010):
            yield from ((stranger, node, "udp", port, True), (node, stranger, "udp", port, True))
        yield from ((peer, node, "udp", 40000, True), (node, peer, "udp", 40000, True))
        yield from ((stranger, node, "tcp", port, True) for port in (7000, 6007, SSH))
        yield from ((node, stranger, "tcp", port, True) for port in (7001, 5407, 6007))
        for port in (5460, 5467):
            yield from ((peer, node, "tcp", port, True), (node, peer, "tcp", port, True))
        yield node, node, "tcp", 9000, True


def table(body):
    return f"table inet totemd {{\n{body}\n}}\n"


def input_chain(rules, policy="drop"):
    return f"chain input {{ type filter hook input priority 0; policy {policy};\n{rules}\n}}"


def hostile(chance):
    """Return a valid ruleset that drops as much as it can."""
    conditions = ["", "meta l4proto udp", "meta l4proto tcp", "meta nfproto ipv6", "udp dport 6000", "tcp sport 7001"]
    conditions += ["ct state new", "ct state established", "meta l4proto ipv6-icmp", f"ip saddr {PEER[4]}"]
    verdicts = ["drop", "counter drop", "reject", "jump sink", "goto sink", "return", "meta mark set 1", "notrack"]
    chains = ["chain sink { drop; }"]
    for number, hook in enumerate(["input", "output", *chance.choices(["input", "output", "forward"], k=3)]):
        rules = [f"{chance.choice(conditions)} {chance.choice(verdicts)}" for _ in range(chance.randrange(5))]
        priority = chance.choice([-(2**31), -500, -300, 0, 50, 2**31 - 1])
        chains.append(f"chain c{number} {{ type filter hook {hook} priority {priority}; policy drop;")
        chains += [*rules, "}"]
    return table("\n".join(chains))


def test_the_offsets_are_those_of_the_daemon_and_the_doctor():
    assert (traffic.PROBE_OFFSET, traffic.DOCTOR_OFFSET) == (UNUSED_PORT_OFFSET, PORT_DISTANCE)


def test_only_the_nodes_and_the_migration_networks_reach_the_migration_ports(network):
    for subnets in ((), ("10.9.0.0/24", "10.0.0.0/8", "fd09::/64"), ("0.0.0.0/0", "::/0")):
        wanted = replace(TRAFFIC, migration_networks=subnets)
        network.load(compile_ruleset(hostile(random.Random(1)).encode(), wanted).script)
        cases = list(cluster_traffic())
        for version in (4, 6):
            cases.append((STRANGER[version], NODE[version], "tcp", 5461, bool(subnets)))
            cases.append((NODE[version], STRANGER[version], "tcp", 5461, bool(subnets)))
            cases.append((PEER[version], NODE[version], "tcp", 5468, False))
        assert network.wrong(cases) == []


def test_no_ruleset_stops_the_clusters_traffic_or_ssh(network):
    texts = [hostile(random.Random(seed)) for seed in range(40)]
    closed = [(STRANGER[4], NODE[4], "tcp", 80, False), (PEER[6], NODE[6], "tcp", 7001, False)]
    closed += [(STRANGER[6], NODE[6], "udp", 5405, False), (NODE[4], STRANGER[4], "udp", 53, False)]
    for text, (script, error) in zip(texts, network.compile(texts), strict=True):
        assert not error, text
        network.load(script)
        assert network.wrong([*cluster_traffic(), *closed]) == [], text


@pytest.mark.parametrize(
    ("body", "from_peer", "from_stranger"),
    [
        (input_chain("meta l4proto tcp reject with tcp reset"), True, True),
        (input_chain(f"tcp dport 1-9999 drop; tcp dport != 80 drop; udp dport {SSH} drop"), True, True),
        (input_chain(f"tcp dport {SSH} drop", "accept"), False, False),
        (input_chain(f"th dport {{ 23, {SSH} }} reject"), False, False),
        (input_chain(f"tcp dport vmap {{ {SSH} : drop }}"), False, False),
        (input_chain(f"ip saddr {STRANGER[4]} tcp dport {SSH} drop"), True, False),
        (input_chain(f"ip saddr {STRANGER[4]} tcp dport {SSH} drop; counter drop"), True, False),
        (input_chain(f"ip saddr . tcp dport {{ {STRANGER[4]} . {SSH} }} drop"), True, False),
        (f"set s {{ type inet_service; elements = {{ {SSH} }}; }}\n" + input_chain("tcp dport @s drop"), False, False),
        (f"chain s {{ ip saddr {PEER[4]} accept; drop; }}\n" + input_chain(f"tcp dport {SSH} jump s"), True, False),
    ],
)
def test_ssh_is_dropped_only_by_name(network, body, from_peer, from_stranger):
    ((script, error),) = network.compile([table(body)])
    assert not error
    network.load(script)
    assert not network.wrong([(PEER[4], NODE[4], "tcp", SSH, from_peer)])
    assert not network.wrong([(STRANGER[4], NODE[4], "tcp", SSH, from_stranger)])


def test_refusals_give_the_reason(network):
    valid = table(input_chain(""))
    refused = {
        "": "found none",
        "flush ruleset\n" + valid: "leave out `flush ruleset`",
        valid + "table ip totemd {}": "and no other",
        table("}\ntable inet other {"): "and no other",
        valid + "delete table inet other": "line 6: ",
        valid + "add chain inet totemd_bystander c": "and no other",
        'include "/dev/null"\n' + valid: "must not include",
        table('# "\ninclude "/dev/null"'): "must not include",
        table("flags dormant"): "flags",
        table("flags owner"): "found none",
        table("chain totemd_input { drop; }"): "reserved",
        table("chain c { type filter hook prerouting priority 0; policy drop; }"): "hook prerouting",
        table("chain c { type filter hook ingress device lo priority 0; policy drop; }"): "hook ingress",
        table("chain c { type nat hook output priority 0; }"): "type nat",
        table(input_chain("iif eth0 accept")): "use iifname",
        table(input_chain("tcp dport 70000 accept")): "line 3: ",
        valid + "\xff": "UTF-8",
        valid + "\0": "null byte",
    }
    for (text, reason), (_, error) in zip(refused.items(), network.compile(list(refused)), strict=True):
        assert reason in error, text
    assert run(network.node, ["nft", "list", "ruleset"]).stdout == OTHER


def test_damaged_rulesets_are_refused_or_harmless(network):
    pieces = ["}", "{", '"', "#", ";", "\\", "flush ruleset", "delete table inet other", "table inet other {", "drop"]
    pieces += ["flush table inet totemd", "flags dormant", "insert rule inet totemd c0 drop", 'comment "} include"']
    pieces += ["add chain inet totemd late { type filter hook input priority -9; policy drop; }", "list ruleset"]
    pieces += ["delete chain inet totemd c1", "rename chain inet totemd c0 totemd_input", "describe tcp flags"]
    texts = []
    for chance in map(random.Random, range(300)):
        lines = hostile(chance).splitlines()
        for _ in range(chance.randint(1, 2)):
            lines.insert(chance.choice([0, len(lines), chance.randrange(len(lines))]), chance.choice(pieces))
        texts.append("\n".join(lines))
    accepted = [(text, script) for text, (script, _) in zip(texts, network.compile(texts), strict=True) if script]
    assert 20 < len(accepted) < 200
    for text, script in accepted:
        network.load(script)
        assert network.wrong(list(cluster_traffic())) == [], text


def test_names_in_the_configuration_need_dns(network):
    text = table(input_chain("") + "\nchain output { type filter hook output priority 0; policy drop; }")
    ((script, _),) = network.compile([text], CONFIGURATION | {"nodelist.node.1.ring0_addr": "ling"})
    network.load(script)
    assert not network.wrong([(NODE[4], STRANGER[4], "tcp", 53, True), (STRANGER[4], NODE[4], "udp", 53, False)])


@pytest.mark.parametrize(("setting", "port"), [({}, 5403), ({"quorum.device.net.port": "5500"}, 5500)])
def test_the_quorum_device_reaches_its_server(network, setting, port):
    text = table(input_chain("") + "\nchain output { type filter hook output priority 0; policy drop; }")
    device = {"quorum.device.model": "net", "quorum.device.net.host": "qnetd", **setting}
    for keys in ({}, device):
        ((script, _),) = network.compile([text], CONFIGURATION | keys)
        network.load(script)
        outgoing = [(NODE[4], STRANGER[4], "tcp", each, bool(keys)) for each in (port, 53)]
        assert not network.wrong([*outgoing, (STRANGER[4], NODE[4], "tcp", port, False)])


def test_the_examples(network):
    files = sorted(EXAMPLES.iterdir())
    for file, (script, error) in zip(files, network.compile([file.read_text() for file in files]), strict=True):
        assert not error
        network.load(script)
        expected = {80: file.name == "web.nft", 22: False, 5480: False}
        assert not network.wrong([(STRANGER[4], NODE[4], "tcp", *each) for each in expected.items()])


# The peer stands for a container, whose port 90 the node publishes as 8081.
PUBLISH = f"""table inet nat {{
chain a {{ type nat hook prerouting priority -100; tcp dport 8081 dnat ip to {PEER[4]}:90; }}
chain b {{ type nat hook postrouting priority 100; ct status dnat masquerade; }}
}}"""
PORTS = (80, 443, 5480, 7000, SSH)
ENDPOINTS = [Endpoint(f"s{port}", 1, version, NODE[version], port) for port in PORTS[:3] for version in (4, 6)]
ENDPOINTS.append(Endpoint("s8081", 1, 4, NODE[4], 8081, 90))


def mixed(chance, *, is_exact):
    """Return a ruleset that admits some connections. With `is_exact`, addresses, ports and states decide."""

    def rule(verdicts):
        version, (port, other) = chance.choice((4, 6)), chance.sample((*PORTS, 90, 8081), 2)
        ip, host = "ip" if version == 4 else "ip6", chance.choice((NODE, PEER, STRANGER))[version]
        no, end = chance.choice(["", "", "!="]), chance.choice("ddds")
        who = [f"{ip} saddr {no} {host}", f"{ip} saddr {no} {ip_network(host).supernet()}", f"ip saddr {no} @hosts"]
        who += [f"meta nfproto ipv{version}", f"ct original {ip} daddr {host}", f"iifname {no} lo"]
        what = [f"tcp dport {port}", f"tcp dport {no} {{ {port}, {other} }}", f"th {end}port {no} 81-{port + 1}"]
        what += [f"tcp {end}port {chance.choice(['<', '<=', '>', '>='])} {port}", f"udp dport {no} {port}"]
        what += [f"meta l4proto tcp ct original proto-dst {port}", f"meta l4proto . th dport {{ tcp . {port} }}"]
        how = ["ct state new", f"ct state {no} established", "ct state { new, invalid }", "ct status dnat", "counter"]
        how += ["ct direction reply", "ct state established,related", "ct status ! dnat"]
        what += ["tcp flags syn", f"tcp flags & (syn | ack) {no or '=='} syn", "tcp flags != syn / fin,syn,ack"]
        if not is_exact:
            who += [f"iifname {no} eth0", "ip saddr @seen", "add @seen { ip saddr }", f"{ip} daddr {no} {host}"]
            how += ["limit rate 900/second", "limit rate over 900/second", "meta mark 1", "meta mark set 1"]
        conditions = [chance.choice(each) for each in (who, what, how) if chance.random() < 0.65]
        one, two = chance.choices(verdicts, k=2)
        ends = [one] * 6 + ["reject", f"ct state vmap {{ new : {one}, invalid : {two} }}"]
        # nft 1.0.6 cannot read its own listing of a rule with both.
        if "proto-dst" not in str(conditions):
            ends.append(f"th dport vmap {{ {port} : {one}, {other} : {two} }}")
        return " ".join([*conditions, chance.choice(ends)])

    verdicts = ["accept", "accept", "accept", "drop", "drop", "return", "continue"]
    lines = [
        f"set hosts {{ type ipv4_addr; elements = {{ {PEER[4]} }}; }}",
        "set seen { type ipv4_addr; flags dynamic; }",
    ]
    for name in "ab":
        lines += [f"chain {name} {{", *(rule(verdicts) for _ in range(chance.randrange(4))), "}"]
        verdicts += [f"jump {name}", f"goto {name}"]
    for number, hook in enumerate(["input", *chance.sample(["input", "output", "forward"], chance.randrange(3))]):
        policy = chance.choice(["accept", "drop"])
        lines.append(f"chain c{number} {{ type filter hook {hook} priority {number}; policy {policy};")
        lines += ["ct state established accept"] * (chance.random() < 0.7)
        lines += [*(rule(verdicts) for _ in range(chance.randrange(6))), "}"]
    return table("\n".join(lines))


def connect_all(network, objects):
    """Return which connections succeed by (client, port), and how many were predicted. None may be mispredicted."""
    results, predicted = {}, 0
    for client in (PEER, STRANGER):
        cases, possible = {}, {}
        targets = [(version, port, 0) for version in (4, 6) for port in PORTS] + [(4, 8081, 90)] * (client is STRANGER)
        for version, port, inner in targets:
            values = port, inner, int(ip_address(NODE[version])), int(ip_address(client[version]))
            point, key = box({place: (each, each) for place, each in enumerate(values)}), (client[version], port)
            verdict = judge(objects, version, is_forwarded=bool(inner))
            possible[key] = {
                one for one, where in zip((True, False), verdict, strict=True) if Algebra().both(point, where)
            }
            target = (PEER[4], "tcp", [NODE[4], port, inner]) if inner else (NODE[version], "tcp", port)
            cases[key] = client[version], *target, possible[key] == {True}
        wrong = network.wrong(list(cases.values()))
        for key, case in cases.items():
            results[key] = case[-1] != (case in wrong)
            assert results[key] in possible[key], key
            predicted += len(possible[key]) == 1
    return results, predicted


@pytest.mark.parametrize("first", [0, 30])
def test_packets_confirm_what_is_said_about_generated_rulesets(network, first):
    run(network.node, ["sysctl", "net.ipv4.ip_forward=1"])
    predicted = tried = 0
    for seed in range(first, first + 30):
        text = mixed(random.Random(seed), is_exact=seed % 3)
        compiled = compile_ruleset(text.encode(), TRAFFIC)
        said = "\n".join(Review(compiled, TRAFFIC, ENDPOINTS).warnings())
        print(seed, text, said, sep="\n")
        run(network.node, ["nft", "-f", "-"], text_in=f"flush ruleset\n{compiled.script}{PUBLISH}")
        loaded, count = connect_all(network, compiled.table)
        predicted, tried = predicted + count, tried + len(loaded)
        # The text alone, except that the hosts must still find each other.
        bare = re.sub(r"policy \w+;", r"\g<0> meta l4proto ipv6-icmp accept", text)
        run(network.node, ["nft", "-f", "-"], text_in=f"flush ruleset\n{bare}{PUBLISH}")
        written, _ = connect_all(network, compiled.written)

        for port in {port for (client, port), passed in loaded.items() if passed and not written[client, port]}:
            assert re.search(rf"TCP {port}\) stays open|stay open .*TCP {port}", said) or "@seen" in text
        for one in ENDPOINTS:
            label = f"the service {one.service} (TCP {one.port} on {one.address})"
            admitted = [each[one.version] for each in (PEER, STRANGER) if loaded.get((each[one.version], one.port))]
            is_cut_off = f"cuts off {label}" in said
            assert not (admitted and is_cut_off)
            assert is_cut_off != any(map(one.lies_in, openings(compiled.table)))
            assert admitted or f"{label} stays open" not in said
            if only := re.search(re.escape(label) + " only from (.*)", said):
                networks = list(map(ip_network, only[1].split(", ")))
                assert all(any(ip_address(client) in each for each in networks) for client in admitted)
    print(f"predicted {predicted} of {tried}")
    assert predicted > 0.8 * tried


def test_the_advice_works(network):
    def review(rules, more=""):
        text = table(f"{input_chain(rules)}\n{more}")
        compiled = compile_ruleset(text.encode(), TRAFFIC)
        run(network.node, ["nft", "-f", "-"], text_in=f"flush ruleset\n{compiled.script}{PUBLISH}")
        passed = connect_all(network, compiled.table)[0]
        said = "\n".join(Review(compiled, TRAFFIC, [ENDPOINTS[0], ENDPOINTS[-1]]).warnings())
        return {port for port in (80, SSH, 8081) if passed[STRANGER[4], port]}, re.findall("`(.*?)`", said)

    run(network.node, ["sysctl", "net.ipv4.ip_forward=1"])
    rules, forward = (
        f"ip saddr {PEER[4]} tcp dport {SSH} accept",
        "chain f {{ type filter hook forward priority 0; {}; }}",
    )
    reached, (admit, close_ssh, close_published) = review(rules)
    assert reached == {SSH, 8081}
    rules = f"{admit}; {rules}; {close_ssh}"
    reached, (admit_published,) = review(rules, forward.format(close_published))
    assert reached == {80}
    assert review(rules, forward.format(f"policy drop; {admit_published}")) == ({80, 8081}, [])


def test_the_container_page_filters_a_published_port(network):
    run(network.node, ["sysctl", "net.ipv4.ip_forward=1"])
    text = re.search("(?s)```nft\n(.*?)```", (EXAMPLES.parents[1] / "docs/containers.md").read_text())[1]
    ours = text.replace("192.0.2.0", "10.9.0.0")
    for variant in (text, ours, ours.replace("8081", "8082")):
        compiled = compile_ruleset(variant.encode(), TRAFFIC)
        run(network.node, ["nft", "-f", "-"], text_in=f"flush ruleset\n{compiled.script}{PUBLISH}")
        assert connect_all(network, compiled.table)[0][STRANGER[4], 8081] == (variant is ours)


STATEFUL = table(
    "counter hits {}\nquota volume { over 10 mbytes }\n"
    "set banned { type ipv4_addr; flags dynamic, timeout; timeout 1h; elements = { 10.9.0.77 timeout 9m }; }\n"
    "set rates { type ipv4_addr; flags dynamic; }\nset plain { type ipv4_addr; counter; elements = { 10.9.0.8 }; }\n"
    + input_chain(
        "counter name hits; quota name volume drop; counter quota over 9 mbytes drop; ip saddr @plain drop\n"
        "tcp dport 80 meter flood { ip saddr limit rate over 99/second } drop\n"
        "tcp dport 80 add @rates { ip saddr limit rate 99/second } accept\n"
        "tcp dport { 23 counter, 25 counter } add @banned { ip saddr } drop"
    )
)
REPAIR = """
import pathlib, sys
from totemd.firewall import node
from types import SimpleNamespace
for name in ("STATE", "RUN", "FACTS", "SCRIPT", "LAST_GOOD", "LISTING"):
    setattr(node, name, pathlib.Path(sys.argv[1], "" if name in ("STATE", "RUN") else name))
node._apply(SimpleNamespace(exposed=str, version=1, ruleset=sys.stdin.buffer.read()), node.HostFacts())
"""


def test_the_repair_restores_rules_and_keeps_bans(network, tmp_path):
    def repaired(text=STATEFUL):
        run(network.node, [sys.executable, "-c", REPAIR, str(tmp_path)], text_in=text)
        return run(network.node, ["nft", "--stateless", "list", "table", "inet", "totemd"]).stdout

    intact = repaired()
    assert not network.wrong([(STRANGER[4], NODE[4], "tcp", 23, False), (PEER[4], NODE[4], "tcp", 80, True)])
    run(network.node, ["nft", "add element inet totemd plain { 10.9.0.99 }"])
    assert {STRANGER[4], PEER[4], "10.9.0.99"} <= set(repaired().replace(",", " ").split())
    for damage in ("insert rule {} input accept", "add chain {} input {{ policy accept; }}", "flush table {}"):
        run(network.node, ["nft", damage.format("inet totemd")])
        assert repaired() == intact
    assert "10.9.0.9" in repaired(STATEFUL.replace("10.9.0.8", "10.9.0.9"))


def test_commands_of_nftables_service_keep_the_table_in_one_transaction(network, tmp_path):
    saved, wrapper, conf = (tmp_path / name for name in ("saved", "wrapper", "conf"))
    saved.write_text(compile_ruleset(STATEFUL.encode(), TRAFFIC).script)
    wrapper.write_text(nftables_unit.wrapper(Path("nft"), saved))
    conf.write_text(f"#!/usr/sbin/nft -f\nflush ruleset\n{OTHER}")
    forms = ["-f conf", f"'flush ruleset; include \"{conf}\";'", "flush ruleset", "-cf conf", "-f - <conf"]
    forms += [f"-I /etc -D a=1 --file={conf}", "-j list tables | grep -q metainfo"]
    commands = [f"(cd {tmp_path}; sh wrapper {form})" for form in forms]
    network.load(saved.read_text())
    assert not network.wrong([(STRANGER[4], NODE[4], "tcp", 23, False), (PEER[4], NODE[4], "tcp", 80, True)])
    for command, has_other in zip(commands, (True, True, False, False, True, True, True), strict=True):
        listing = run(network.node, ["sh", "-c", f"{command} && nft list ruleset"]).stdout
        # Only the single transaction keeps the ban.
        assert (STRANGER[4] in listing, OTHER in listing) == (True, has_other)
    conf.write_text("add element inet totemd plain { 10.9.0.99 }\n")
    assert "10.9.0.99" in run(network.node, ["sh", "-c", f"{commands[4]} && nft list ruleset"]).stdout
    conf.write_text("flush ruleset\nnonsense\n")
    for command in (commands[0], commands[4]):
        assert STRANGER[4] in run(network.node, ["sh", "-c", f"! {command} && nft list ruleset"]).stdout
    assert not run(network.node, ["sh", "-c", f"nft flush ruleset; {commands[2]} && nft list ruleset"]).stdout
