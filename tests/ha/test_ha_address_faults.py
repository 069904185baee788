"""What a service's addresses report when cables go and return, on interfaces that exist only in memory (OWN-40)."""

from contextlib import closing
from copy import copy
from ipaddress import ip_address
from math import inf

import pytest

from totemd.ha.runner import addresses
from totemd.ha.runner.addresses import RECONFIGURE_WAIT_S, Network
from totemd.ha.runner.interfaces import Link, Unusable
from totemd.record import replace

IP = "192.0.2.10"
NO_UPLINK = f"no-uplink:{IP}"
BRIDGE = Link(1, "br0", b"", True, True, False, "bridge")
PORT = Link(2, "eth0", b"", True, True, True, master=1)


class Address:
    """Takes the place of `FloatingAddress`, and leaves the kernel alone."""

    link = None

    def __init__(self, text, interface):
        self.ip = text
        self.packed = ip_address(text).packed

    def claim(self, view):
        pass

    def place(self, view, deadline):
        return False


class Host:
    """Takes the place of `Interfaces` and `AddressMonitor`."""

    own = ()

    def __init__(self):
        self.now = 0.0
        self.floating = {}
        self.links = {1: BRIDGE, 2: PORT}
        self.is_numbered = True

    def choose(self, packed, wanted):
        if self.links[1].has_carrier and not self.is_numbered:
            raise Unusable("br0 has lost its own address")
        return self.links[1], False

    def forget(self):
        return False


def no_raw_socket():
    raise PermissionError


@pytest.fixture
def host(monkeypatch):
    host = Host()
    monkeypatch.setattr(addresses, "clock", lambda: host.now)
    monkeypatch.setattr(addresses, "Interfaces", lambda: copy(host))
    monkeypatch.setattr(addresses, "AddressMonitor", lambda routing: host)
    monkeypatch.setattr(addresses, "FloatingAddress", Address)
    monkeypatch.setattr(addresses, "Arp", no_raw_socket)
    monkeypatch.setattr(addresses, "Discovery", no_raw_socket)
    host.network = Network()
    with closing(host.network._renewals):
        yield host


def wait(host, seconds):
    for _ in range(round(seconds)):
        host.now += 1
        host.network._reconcile_by(host.now)
        host.network._step()


def leaving(group):
    return [(one.id, one.harms_clients) for one in group.warnings if one.effect == "leaves"]


@pytest.mark.parametrize(
    ("port", "ruled_out", "is_lost"),
    [
        (PORT, (NO_UPLINK,), False),
        (replace(PORT, has_carrier=False), (), True),
        (replace(PORT, kind="tun"), (), False),
        (replace(PORT, kind="vxlan"), (), False),
    ],
)
def test_only_a_cable_proves_something_and_only_the_owners_harms_clients(host, port, ruled_out, is_lost):
    host.links[2] = port
    group = host.network.group([IP], "", lambda: None)
    assert (group.ruled_out, leaving(group)) == (ruled_out, [(NO_UPLINK, False)] * is_lost)
    group.add(inf)
    wait(host, 2 * RECONFIGURE_WAIT_S)
    assert (group.ruled_out, leaving(group)) == (ruled_out, [(NO_UPLINK, True)] * is_lost)
    assert (group.problem, group.interruption) == ("", "")


def blip(host, link, up_s):
    """Take a link's carrier away for a second, and give it back for `up_s`."""
    host.links = {**host.links, link.index: replace(link, has_carrier=False)}
    wait(host, 1)
    host.links = {**host.links, link.index: link}
    wait(host, up_s)


@pytest.mark.parametrize("link", [BRIDGE, PORT])
@pytest.mark.parametrize("is_owner", [True, False])
@pytest.mark.parametrize("up_s", [1, 7])
def test_a_carrier_that_flaps_counts_as_lost_until_it_is_steady(host, link, is_owner, up_s):
    group = host.network.group([IP], "", lambda: None)
    if is_owner:
        group.add(inf)
    for _ in range(2):
        blip(host, link, up_s)
        assert (group.ruled_out, leaving(group)) == ((NO_UPLINK,), [])
    for _ in range(5):
        blip(host, link, up_s)
        assert (group.ruled_out, leaving(group)) == ((), [(NO_UPLINK, is_owner)])
    # The kernel says nothing more.
    host.now += 9 - up_s
    host.network._step()
    assert (group.ruled_out, leaving(group)) == ((NO_UPLINK,), [])


def test_rare_blips_do_not_add_up(host):
    group = host.network.group([IP], "", lambda: None)
    for _ in range(5):
        blip(host, PORT, 1)
        assert (group.ruled_out, leaving(group)) == ((NO_UPLINK,), [])
        wait(host, 8)


def test_the_time_to_reconfigure_begins_when_the_carrier_is_back(host):
    group = host.network.group([IP], "", lambda: None)
    group.add(inf)
    host.links[1] = replace(BRIDGE, has_carrier=False)
    host.is_numbered = False
    wait(host, 3 * RECONFIGURE_WAIT_S)
    assert (group.failure, group.ruled_out, leaving(group)) == ("", (), [("no-carrier", False)])
    host.links[1] = BRIDGE
    wait(host, RECONFIGURE_WAIT_S - 1)
    assert (group.failure, leaving(group)) == ("", [])
    wait(host, 3)
    assert group.failure
