"""Where an interface leads, on generated stacks of bridges, bonds and VLANs."""

from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.ha.runner.interfaces import Link
from totemd.ha.runner.uplinks import Uplink, Wiring
from totemd.record import replace

OF_GUEST = 0
OUTSIDE = 1


class Host:
    def __init__(self):
        self.links = {}
        self._indexes = count(1)

    def add(self, kind, *ports, has_carrier=True, **fields):
        index = next(self._indexes)
        self.links[index] = Link(index, f"if{index}", b"", True, has_carrier, True, kind, **fields)
        for port in ports:
            self.links[port] = replace(self.links[port], master=index)
        return index

    def pair(self):
        near = self.add("veth")
        far = self.add("veth", parent=near)
        self.links[near] = replace(self.links[near], parent=far)
        return near, far

    def guest(self, kind, has_carrier=True):
        if kind == "pair":
            return self.pair()[0]
        # The index of a veth's other end means nothing in our namespace.
        far_end = {"parent": 1, "far_namespace": OF_GUEST} if kind == "veth" else {}
        return self.add(kind, has_carrier=has_carrier, **far_end)

    def uplink_of(self, index):
        return Wiring(self.links.values(), lambda: {OF_GUEST}).uplink_of(self.links[index])


GUESTS = st.lists(st.tuples(st.sampled_from(["tun", "veth", "dummy", "pair"]), st.booleans()), max_size=3)
STACKS = st.recursive(
    st.tuples(st.sampled_from(["", "veth"]), st.booleans()),
    lambda lower: (
        st.tuples(st.sampled_from(["vlan", "macvlan"]), lower)
        | st.tuples(st.sampled_from(["bond", "team"]), st.lists(lower, min_size=1, max_size=2))
        | st.tuples(st.sampled_from(["bridge", "patched"]), st.lists(lower, min_size=1, max_size=2), GUESTS)
    ),
    max_leaves=5,
)


def build(host, stack, cables):
    """Every virtual interface claims a carrier. `cables` gets those of the real ones."""
    kind, below, *guests = stack
    if kind in ("", "veth"):
        cables.append(below)
        return host.add(kind, has_carrier=below, far_namespace=OUTSIDE if kind else None)
    if kind in ("vlan", "macvlan"):
        return host.add(kind, parent=build(host, below, cables))
    ports = [build(host, lower, cables) for lower in below]
    ports += [host.guest(*guest) for guest in (guests[0] if guests else ())]
    if kind != "patched":
        return host.add(kind, *ports)
    near, far = host.pair()
    host.add("bridge", far, *ports)
    return host.add("bridge", near)


@given(STACKS)
def test_only_the_cables_decide(stack):
    host = Host()
    cables = []
    top = build(host, stack, cables)
    assert host.uplink_of(top) is (Uplink.CONNECTED if any(cables) else Uplink.LOST)


@given(GUESTS, st.booleans())
def test_a_bridge_of_guests_has_nothing_to_lose(guests, has_carrier):
    host = Host()
    bridge = host.add("bridge", *(host.guest(*guest) for guest in guests), has_carrier=has_carrier)
    assert host.uplink_of(bridge) is Uplink.NONE
    assert host.uplink_of(host.add("vlan", parent=bridge)) is Uplink.NONE


@pytest.mark.parametrize("kind", ["vxlan", "gretap", "openvswitch", "not invented yet"])
def test_what_hides_its_cables_proves_neither_a_loss_nor_a_connection(kind):
    host = Host()
    assert host.uplink_of(host.add("bridge", host.add("", has_carrier=False), host.add(kind))) is Uplink.UNKNOWN


def test_a_bond_that_gives_up_its_cables_has_lost_them():
    host = Host()
    bond = host.add("bond", host.add(""), has_carrier=False)
    assert host.uplink_of(host.add("bridge", bond, host.guest("tun"))) is Uplink.LOST


def test_a_loop_of_bridges_ends():
    host = Host()
    first, second = zip(host.pair(), host.pair(), strict=True)
    host.add("bridge", *first, host.add("", has_carrier=False))
    assert host.uplink_of(host.add("bridge", *second)) is Uplink.LOST
