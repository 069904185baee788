"""Floating addresses against the real kernel. The test's thread enters the owner's network namespace."""

import ctypes
import json
import os
import random
import socket
from contextlib import ExitStack, closing, contextmanager, suppress
from ipaddress import ip_interface
from itertools import permutations
from math import inf
from pathlib import Path
from unittest.mock import patch

import pytest
import trio

from totemd.ha.core.model.entries import as_caveats
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.runner import address_removal, addresses
from totemd.ha.runner.address_removal import marked, marker_path, remove_floating
from totemd.ha.runner.addresses import Network
from totemd.host.addresses import AddressMonitor, machine_addresses
from totemd.host.clock import clock
from totemd_lab.places import SLOWNESS, Bridge, Namespace, Process, run

pytestmark = [pytest.mark.root, pytest.mark.trio, pytest.mark.forked]

SEEDS = int(os.environ.get("TOTEMD_ADDRESS_SEEDS", "4"))
HOME = ("10.1.0.50/24", "fd01::50/64")
FOREIGN = ("10.2.0.50/24", "10.2.0.51/24", "fd02::50/64", "fd02::51/64")
CLIENTS = ("10.1.0.9/24", "fd01::9/64", "10.2.0.9/24", "fd02::9/64")
OWNER_MAC, CLIENT_MAC = "02:00:00:00:00:01", "02:00:00:00:00:09"
IFUP = (
    "address add 10.1.0.1/24 dev eth0",
    "address add 10.1.0.2/24 dev eth0",
    "link set eth0 up",
    "address add fd01::1/64 dev eth0 nodad",
    "route replace default via 10.1.0.254 dev eth0 onlink",
    "route replace ::/0 via fd01::fe dev eth0 onlink",
    "route replace 10.7.0.0/16 dev eth0",
)
DISTURBANCES = (
    ("address del 10.1.0.1/24 dev eth0",),
    ("address del 10.1.0.2/24 dev eth0", "address del 10.1.0.1/24 dev eth0"),
    ("address del fd01::1/64 dev eth0",),
    ("address flush dev eth0 scope global",),
    ("address flush dev eth0", "link set eth0 down"),
    ("link set eth0 down",),
    ("rule del priority 32765", "rule del priority 32768"),
    "carrier",
    "recreate",
)


def bare(address):
    return address.partition("/")[0]


def ip(place, *commands, check=True):
    return run(place, ["ip", "-force", "-batch", "-"], text_in="\n".join(commands) + "\n", check=check).stdout


@contextmanager
def inside(place):
    setns = ctypes.CDLL(None).setns
    with open("/proc/thread-self/ns/net") as before, open(f"/proc/{place.pid}/ns/net") as target:
        assert setns(target.fileno(), 0) == 0
        try:
            yield
        finally:
            assert setns(before.fileno(), 0) == 0


def sysctl(place, name, value):
    with inside(place):
        Path("/proc/sys/net", name).write_text(str(value))


async def until(read, expected=True):
    with trio.move_on_after(5 * SLOWNESS):
        while read() != expected:
            await trio.sleep(0.03)
        return
    assert read() == expected


class Lan:
    """An owner and a client on one switch. Nothing answers for the gateway."""

    def __init__(self, stack):
        self._stack, self.switch = stack, stack.enter_context(closing(Bridge())).place
        self.owner, self.client = self.host("owner", OWNER_MAC), self.host("client", CLIENT_MAC, *CLIENTS)
        ip(self.owner, *IFUP)

    def host(self, port, mac, *own):
        place = self._stack.enter_context(closing(Namespace(["/run"])))
        sysctl(place, "ipv6/conf/default/accept_dad", 0)
        self.plug(place, port, mac)
        ip(place, "link set eth0 up", *(f"address add {address} dev eth0" for address in own))
        return place

    def plug(self, place, port, mac, name="eth0"):
        ip(self.switch, f"link add {port} master br0 up type veth peer name {name} address {mac} netns {place.pid}")

    def disturb(self, how):
        if how == "carrier":
            ip(self.switch, "link set owner down")
        elif how == "recreate":
            ip(self.owner, "link del eth0")
            self.plug(self.owner, "owner", OWNER_MAC)
        else:
            ip(self.owner, *how, check=False)

    def repair(self):
        ip(self.switch, "link set owner up")
        ip(self.owner, *IFUP, check=False)

    def reaches(self, address):
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.create_server(("", 0), family=family) as server, inside(self.client), suppress(OSError):
            socket.create_connection((bare(address), server.getsockname()[1]), 0.1).close()
            return True
        return False

    def state(self, *, without=()):
        """Return the owner's addresses, routes, rules and choices of source address."""
        targets = [*map(bare, CLIENTS), "10.7.0.1", "10.99.0.1", "fd99::1", "239.1.1.1 oif eth0"]
        queries = [f"route get {target}" for target in (*targets, "10.2.0.9 from 10.1.0.1", "fd02::9 from fd01::1")]
        tables = "ip -o address | cut -d: -f2-; ip route show table all; ip rule; ip -6 rule"
        hidden = ["fe80:", *map(bare, without), *(["5405000"] if without else [])]
        lines = run(self.owner, ["sh", "-c", tables]).stdout.replace(" linkdown", "").splitlines()
        shown = sorted(line for line in lines if not any(word in line for word in hidden))
        return shown + ip(self.owner, *queries, check=False).splitlines()

    def lifetimes(self):
        links = json.loads(run(self.owner, ["ip", "-j", "address"]).stdout)
        return {one["local"]: one["valid_life_time"] for link in links for one in link["addr_info"]}


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


@pytest.fixture
def lan(stack, tmp_path, monkeypatch):
    monkeypatch.setattr(address_removal, "RUN", tmp_path)
    made = Lan(stack)
    with inside(made.owner):
        yield made


@pytest.fixture
async def network(lan, nursery):
    made = Network()
    nursery.start_soon(made.run)
    return made


def added(network, texts, interface="", deadline=inf):
    group = network.group(texts, interface, lambda: None)
    group.add(deadline)
    return group


def present():
    return {address for address in HOME + FOREIGN if bare(address) in machine_addresses()}


async def test_addresses_join_and_leave_a_group_that_stays_up(lan, network):
    before = lan.state()
    group = added(network, (), "eth0")
    for texts in (HOME[:1], (*FOREIGN, *HOME), HOME[::-1], (), HOME[1:]):
        group.change(texts)
        group.add(clock() + 60)
        await trio.sleep(0.1)
        assert (present(), len(marked()), group.interruption) == (set(texts), len(texts), "")
        assert all(lan.lifetimes()[bare(text)] < 60 for text in texts)
    other = added(network, HOME[:1])
    with pytest.raises(OSError, match="another service"):
        group.change(HOME)
    group.remove()
    assert present() == set(HOME[:1])
    other.remove()
    assert lan.state() == before


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_the_owner_stays_like_a_twin_without_floating_addresses(lan, network, stack, seed):
    draw, twin, held = random.Random(seed), Lan(stack), set()
    for side in (lan, twin):
        for name in ("all", "default", "eth0"):
            sysctl(side.owner, f"ipv4/conf/{name}/promote_secondaries", seed % 2)
            sysctl(side.owner, f"ipv4/conf/{name}/rp_filter", seed // 2 % 2)
    interfaces = {text: "eth0" if text in FOREIGN else draw.choice(["", "eth0"]) for text in HOME + FOREIGN}
    groups = {text: network.group([text], name, lambda: None) for text, name in interfaces.items()}
    for how in draw.sample(DISTURBANCES, len(DISTURBANCES)):
        for text in draw.sample(sorted(groups.keys() - held), min(4, len(groups) - len(held))):
            groups[text].add(draw.choice([inf, clock() + 1000]))
            held.add(text)
        for step in (lambda side, how=how: side.disturb(how), Lan.repair):
            step(twin)
            step(lan)
            if draw.random() < 0.6:
                await trio.sleep(draw.uniform(0, 0.15))
            if draw.random() < 0.5:
                held.remove(text := draw.choice(sorted(held)))
                groups[text].remove()
        print(how, held)
        await until(present, held)
        await until(lambda: all(map(lan.reaches, held)))
        await until(lambda: set(lan.state(without=held)) ^ set(twin.state()), set())
        assert not any(group.failure or group.warnings for group in groups.values())
    # As the kill path does it: the running groups must not bring the addresses back.
    remove_floating(map(bare, groups))
    await trio.sleep(0.2)
    assert (lan.state(), marked()) == (twin.state(), [])


@pytest.mark.systemd
async def test_systemd_networkd_keeps_its_configuration(lan, network, stack, tmp_path, monkeypatch):
    monkeypatch.setattr(addresses, "RECONFIGURE_WAIT_S", 60)
    script = """
        mount -t sysfs -o ro sysfs /sys; mount -t tmpfs lab /etc/systemd; mkdir -p /etc/systemd/network /run/systemd
        printf '%s\\n' '[Match]' Name=eth0 '[Network]' Address=10.1.0.1/24 Gateway=10.1.0.254 IPv6AcceptRA=no \\
            Address=fd01::1/64 Gateway=fd01::fe >/etc/systemd/network/lab.network
        exec /lib/systemd/systemd-networkd"""

    def start():
        command = ["timeout", "120", "unshare", "--mount", "sh", "-ec", script]
        process = Process(lan.owner, command, tmp_path / "log")
        stack.callback(stop, process)
        return process

    def stop(process):
        process.signal(15)
        process.wait(10)

    lan.disturb("recreate")
    networkd = start()
    await until(lambda: sum(line.startswith("default") for line in lan.state()), 2)
    before, group = lan.state(), added(network, HOME + FOREIGN, "eth0", clock() + 1000)
    for how in ("carrier", "restart", "recreate"):
        if how == "restart":
            stop(networkd)
            networkd = start()
            await trio.sleep(1)
        else:
            lan.disturb(how)
        if how == "carrier":
            await until(present, set())
            ip(lan.switch, "link set owner up")
        await until(lambda: all(map(lan.reaches, group.ips)))
        await until(lambda: lan.state(without=group.ips), before)
        assert not group.failure
    group.remove()
    assert lan.state() == before


@pytest.mark.parametrize("adopt", [False, True])
@pytest.mark.parametrize("order", list(permutations(["10.1.0.1", "10.1.0.50", "10.1.0.51"])), ids=",".join)
async def test_addresses_of_release_0_2_0_go_without_harm(lan, network, order, adopt):
    old = [*HOME, "10.1.0.51/24", *FOREIGN]
    for name in ("all", "eth0"):
        sysctl(lan.owner, f"ipv4/conf/{name}/promote_secondaries", 0)
    await until(lambda: lan.reaches("fd01::1"))
    before = lan.state()
    for text in old:
        marker_path(bare(text)).touch()
    ip(lan.owner, "address del 10.1.0.1/24 dev eth0", "address add fd01::50/64 dev eth0 noprefixroute")
    ip(lan.owner, *(f"address add {one}/24 dev eth0 {'noprefixroute' * (one != '10.1.0.1')}" for one in order))
    ip(lan.owner, *(f"address add {text} dev eth0" for text in FOREIGN))
    lan.repair()
    groups = [network.group([text], "eth0", lambda: None) for text in old]
    if adopt:
        for group in groups:
            group.add(inf)
        await until(lambda: all(map(lan.reaches, old)))
        await until(lambda: lan.state(without=old), before)
    for group in groups:
        assert group.remains()
        group.remove()
        assert not group.remains()
    assert lan.state() == before
    assert run(lan.owner, ["cat", "/proc/sys/net/ipv4/conf/eth0/promote_secondaries"]).stdout == "0\n"


async def test_a_successor_adopts_addresses_without_a_gap(lan, network):
    added(network, HOME + FOREIGN, "eth0").close()
    watcher = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK)
    kinds = set()
    with watcher, suppress(BlockingIOError):
        watcher.bind((0, 0x110))
        group = added(network, HOME + FOREIGN, "eth0", clock() + 100)
        for _ in range(100):
            kinds.add(memoryview(watcher.recv(8)).cast("H")[2])
    assert kinds == {addresses.netlink.RTM_NEWADDR}
    assert all(lan.lifetimes()[one] < 100 for one in group.ips)


async def test_renewals_wake_nobody_and_the_kernel_ends_what_is_not_renewed(lan, network):
    await until(lambda: lan.reaches("fd01::1"))
    before, group = lan.state(), added(network, HOME + FOREIGN, "eth0")
    # The kernel reports the new links' states up to a second late.
    await trio.sleep(1.5)
    with closing(AddressMonitor()) as monitor:
        for _ in range(20):
            group.expire_at(deadline := clock() + 5)
            assert all(lan.lifetimes()[one] <= 3 for one in group.ips[:2])
            await trio.sleep(0.2)
        assert not monitor.forget()
    group.close()
    await trio.sleep(max(0, deadline - clock()))
    assert not present()
    remove_floating(["nonsense", *marked()])
    assert lan.state() == before


async def test_a_lost_carrier_is_left_to_the_core(lan, network, monkeypatch):
    monkeypatch.setattr(addresses, "RECONFIGURE_WAIT_S", 0.5)
    group = added(network, HOME)
    standby = network.group(FOREIGN, "eth0", lambda: None)
    assert group.ruled_out == tuple(f"no-uplink:{bare(address)}" for address in HOME)
    lan.disturb("carrier")
    await until(lambda: [one.id for one in group.warnings], ["no-carrier"])
    await trio.sleep(1.5)
    assert (bool(group.interruption), group.failure, group.ruled_out) == (True, "", ())
    assert standby.problem
    lan.repair()
    await until(lambda: (group.interruption, group.failure, group.warnings, standby.problem), ("", "", (), ""))


async def test_a_carrier_that_flaps_is_a_lost_uplink_also_while_it_is_there(lan, network):
    group = added(network, HOME)
    for _ in range(3):
        lan.disturb("carrier")
        await until(lambda: bool(group.interruption), True)
        lan.repair()
        await until(lambda: group.interruption, "")
    assert [one.id for one in group.warnings] == [f"no-uplink:{bare(address)}" for address in HOME]
    assert group.ruled_out == ()


async def test_only_a_long_interruption_is_a_failure(lan, network, monkeypatch):
    monkeypatch.setattr(addresses, "RECONFIGURE_WAIT_S", 0.5)
    seen = []
    group = network.group(HOME, "", lambda: seen.append((bool(group.interruption), bool(group.failure))))
    standby = network.group(FOREIGN, "eth0", lambda: None)
    group.add(inf)
    lan.disturb("recreate")
    await until(lambda: seen, [(True, False), (True, True)])
    assert standby.problem == "network interface eth0 is down"
    lan.repair()
    await until(lambda: (seen[-1], standby.problem), ((False, False), ""))


@pytest.mark.parametrize(
    ("text", "interface", "message"),
    [
        ("10.1.0.2/24", "", "one of the host's own addresses"),
        ("fd01::1/128", "eth0", "one of the host's own addresses"),
        ("10.1.0.255/16", "", "the broadcast address of eth0"),
        ("10.2.0.1/24", "", "no network interface is in the subnet"),
        ("fd02::1/64", "", "no network interface is in the subnet"),
        ("10.1.0.10/24", "missing7", "there is no network interface missing7"),
    ],
)
async def test_an_unusable_address_is_reported_and_never_removed(lan, network, text, interface, message):
    await until(lambda: lan.reaches("fd01::1"))
    before, group = lan.state(), network.group([HOME[0], text], interface, lambda: None)
    assert message in group.problem
    with pytest.raises(OSError, match=message):
        group.add(inf)
    assert (group.remains(), marked(), lan.state()) == ("", [], before)


async def test_an_address_that_the_administrator_adds_too_becomes_the_hosts(lan, network):
    group = added(network, HOME[:1])
    ip(lan.owner, f"address add {HOME[0]} dev eth0")
    await until(lambda: "own addresses" in group.interruption)
    group.remove()
    assert (present(), group.remains()) == ({HOME[0]}, "")


async def test_an_interface_without_an_address_is_used_unless_it_would_lose_routes(lan, network):
    sysctl(lan.owner, "ipv4/conf/all/arp_ignore", 1)
    lan.plug(lan.owner, "second", "02:00:00:00:00:02", "eth1")
    ip(lan.owner, "link set eth1 up", "route add 10.8.0.0/16 dev eth1")
    with pytest.raises(OSError, match="give eth1 an address"):
        added(network, FOREIGN, "eth1")
    ip(lan.owner, "route del 10.8.0.0/16")
    added(network, FOREIGN, "eth1")
    await until(lambda: all(map(lan.reaches, FOREIGN)))
    # A unit of the service can route through the foreign subnet.
    ip(lan.owner, "route add 10.8.0.0/16 via 10.2.0.9", "route add 10.2.0.0/24 dev eth1 src 10.2.0.50")


async def test_nodes_that_probe_at_once_object_only_to_addresses_in_use(lan, network, nursery):
    async def assess(text, known=()):
        results[text, bool(known)] = await network.assess([text], "eth0", known)

    ip(lan.owner, "route add 10.8.0.0/16 nexthop via 10.1.0.252 nexthop via inet6 fd01::fd dev eth0")
    with inside(lan.host("peer", "02:00:00:00:00:03", "10.1.0.3/24", "fd01::3/64")):
        peer = {4: addresses.Arp(), 16: addresses.Discovery()}
        link = addresses.Interfaces().links[socket.if_nametoindex("eth0")]
    await until(lambda: lan.reaches("fd01::1"))
    causes = dict.fromkeys(CLIENTS, CLIENT_MAC) | dict.fromkeys(["10.1.0.2/24", "fd01::1/64"], "own addresses")
    causes |= dict.fromkeys(["10.1.0.254/24", "10.1.0.252/24", "fd01::fe/64", "fd01::fd/64"], "gateway")
    results, before = {}, lan.state()
    async with trio.open_nursery() as probing:
        for text in (*causes, *HOME, *FOREIGN):
            probing.start_soon(assess, text)
            probing.start_soon(assess, text, [text])
        await trio.sleep(0.5)
        for packed in (addresses.ip_interface(text).packed for text in HOME):
            with peer[len(packed)].socket:
                peer[len(packed)].probe(link, packed)
    for text, cause in causes.items():
        (objection,) = results[text, False].objections
        assert cause in objection
        assert not results[text, True].objections
    assert {results[text, False] for text in HOME + FOREIGN} == {Assessment()}
    assert (lan.state(), marked()) == (before, [])


async def test_a_silent_host_with_the_address_is_reported_until_it_gives_it_up(lan, network, monkeypatch):
    monkeypatch.setattr(addresses, "WATCH_S", 0.1)
    monkeypatch.setattr(addresses, "CONFLICT_WATCH_S", 0.1)
    lan.plug(lan.owner, "second", "02:00:00:00:00:02", "eth1")
    ip(lan.owner, "link set eth1 up")
    seen = []
    group = network.group(HOME + FOREIGN, "eth0", lambda: seen.append({one.id for one in group.warnings}))
    group.add(inf)
    await trio.sleep(0.5)
    assert not seen, "the host's second interface is no conflict"
    ip(lan.client, *(f"address add {text} dev eth0" for text in HOME + FOREIGN))
    await until(lambda: seen[-1:], [{f"address-conflict:{one}" for one in group.ips}])
    assert all(CLIENT_MAC in warning.text for warning in group.warnings)
    ip(lan.client, *(f"address del {text} dev eth0" for text in HOME + FOREIGN))
    await until(lambda: seen[-1], set())
    assert (group.failure, present()) == ("", {*HOME, *FOREIGN})


async def test_announcements_redirect_clients(lan, network, monkeypatch):
    monkeypatch.setattr(addresses, "ANNOUNCE_AFTER_S", (0,))
    await until(lambda: lan.reaches("fd01::1"))
    ips = [bare(text) for text in HOME + FOREIGN]
    for announce in (lambda: added(network, HOME + FOREIGN, "eth0"), network.announce_all):
        ip(lan.client, *(f"neigh replace {one} dev eth0 lladdr 02:00:00:00:00:77 nud stale" for one in ips))
        announce()
        await until(lambda: ip(lan.client, *(f"neigh show {one}" for one in ips)).count(OWNER_MAC), len(ips))


@pytest.mark.parametrize("interface", ["lo", "eth0"])
async def test_a_link_without_ethernet_arp_gives_a_warning(lan, network, interface):
    ip(lan.owner, "link set eth0 arp off")
    assessment = await network.assess(FOREIGN, interface, ())
    group = added(network, FOREIGN, interface)
    assert assessment == Assessment(warnings=as_caveats(group.warnings))
    assert [warning.id for warning in group.warnings] == [f"unannounced:{one}" for one in group.ips]


@pytest.mark.parametrize("prefix", [9, 22, 25, 30])
async def test_the_ends_of_the_hosts_subnet_are_refused_with_any_prefix(lan, network, prefix):
    own = ip_interface(f"10.129.5.129/{prefix}")
    ip(lan.owner, f"address add {own} dev eth0")
    for typed in (8, 32):
        ends = [f"{own.network[0]}/{typed}", f"{own.network[-1]}/{typed}", f"fd01::/{4 * typed}"]
        found = await network.assess([*ends, f"10.129.5.130/{typed}"], "", ())
        assert [text.split()[3] for text in found.objections] == ["network", "broadcast", "network"]
    # A service that has had such an address keeps it.
    assert await network.assess(ends[:1], "", ends) == Assessment()


@pytest.mark.parametrize(("address", "listens"), [(HOME[0], "0.0.0.0"), (HOME[0], "::"), (HOME[1], "::")])
async def test_waiting_clients_of_a_removed_address_are_reset_and_no_others(lan, network, stack, address, listens):
    group = added(network, [address])
    await until(lambda: lan.reaches(address))
    options = {"family": socket.AF_INET6, "dualstack_ipv6": True} if ":" in listens else {}
    server = stack.enter_context(socket.create_server((listens, 8000), **options))
    clients = []
    for target in ("10.1.0.1", *[bare(address)] * 3):
        with inside(lan.client):
            clients.append(stack.enter_context(socket.create_connection((target, 8000), 5)))
        stack.enter_context(server.accept()[0])
    # The time limit is not under test, and a loaded host would reach it.
    stack.enter_context(patch.object(address_removal, "RESET_S", 10))
    group.remove(resets=True)
    for client in clients[1:]:
        with pytest.raises(ConnectionResetError):
            client.recv(1)
    assert (clients[0].send(b"a"), group.remains()) == (1, "")
