"""Generated rulesets are checked, loaded into a throw-away network namespace, and judged by real packets."""

import json
import random
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from totemd.daemon.net.host_prober import UNUSED_PORT_OFFSET
from totemd.diagnosis.doctor.network import PORT_DISTANCE
from totemd.firewall import traffic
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
for (source, source_pid), (target, target_pid), protocol, port, _ in (cases := json.load(sys.stdin)):
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    servers.append(opened(target_pid, target, kind, port))
    clients.append(opened(source_pid, source, kind, 0))
    if protocol == "tcp":
        servers[-1].listen()
        clients[-1].connect_ex((target, port))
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
        given = [[[one, self.pids[one]], [other, self.pids[other]], *rest] for one, other, *rest in cases]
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
