"""The advice of `cluster restore` about services works when it is followed on a single node."""

import re
import time
from itertools import product

import pytest

from totemd.admin.disasters import outcome
from totemd.admin.disasters.restore import RestoredFirewall
from totemd.admin.service_nodes import NOBODY
from totemd.admin.session import Session
from totemd.ha.admin.access import Access
from totemd.ha.admin.settings import applied
from totemd.ha.core.model.definitions import Policy
from totemd.ha.core.model.paths import DEFINITIONS, POLICY
from totemd.ha.settings import settings_of
from totemd.record import replace
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.slow]

TIMEOUT_S = 30
ABSENT = 9
# The old address, the new one, the check's host before and after, and whether the check is followed.
KINDS = [
    ("192.0.2.1/24", "192.0.2.1/24", "192.0.2.1", "192.0.2.1", False),
    ("10.0.0.1/24", "192.0.2.1/24", "10.0.0.1", "192.0.2.1", False),
    ("10.0.0.1/24", "192.0.2.1/24", "10.0.0.15", "10.0.0.15", False),
    ("fd00::a/64", "2001:db8::1/64", "[FD00:0::A]", "[2001:db8::1]", False),
    ("192.0.2.1/24", "192.0.2.1/24", "localhost", "localhost", True),
    ("10.0.0.1/24", "192.0.2.1/24", "localhost", "localhost", True),
]
# Started, global maintenance, the service's maintenance, drained, allowed nodes.
STATES = list(product(*[(True, False)] * 4, [(), (ABSENT,), (NOBODY,)]))
CASES = [
    (*kind, *state)
    for (k, kind), (s, state) in product(enumerate(KINDS), enumerate(STATES))
    # A stopped service gets advice only about its address. A fifth of the rest is sampled.
    if (state[0] or kind[0] != kind[1]) and (k % 5 == s % 5 or state == (True, False, False, False, ()))
]


@pytest.mark.parametrize("case", CASES, ids=str)
def test_the_advised_commands_make_the_service_run(site, monkeypatch, case):
    old, new, old_host, new_host, follows, started, all_frozen, frozen, drained, allow = case
    monkeypatch.setattr(outcome, "machine_subnets", lambda: [("192.0.2.200", 24), ("2001:db8::200", 64)])
    me = site.tope

    def settings(address, host):
        url = f"http://{host}:80/"
        return {"addresses": (address,), "follow" if follows else "check": url, "check_command": f"curl '{url}'"}

    if follows:
        me.faults.add("replica")
    definition = applied({**settings(old, old_host), "allow": allow, "grace_s": 60.0}, None)
    definition = replace(definition, started=started, maintenance=frozen)
    # The other nodes are drained, so that only this one can accept a change.
    nodeids = tuple(host.node.nodeid for host in site.hosts if drained or host is not me)
    with Session(str(me.node.socket), str(me.store.socket), token=None) as session:
        view = session.services.view
        writes = {POLICY: Policy(maintenance=all_frozen, drained=nodeids), f"{DEFINITIONS}/web": definition}
        Access(session.daemon, session.store).write(lambda _: writes)
        retry_until("the nodes report", lambda: len(view().placement("web").sightings.fitness) == len(site.hosts))
        found, began = outcome.Outcome(session, TIMEOUT_S, is_supervised=True), time.monotonic()
        found.check(RestoredFirewall())
        assert time.monotonic() - began < TIMEOUT_S
        advice = " ".join([*found.notes, *(one.remedy for one in found.problems)])
        assert ("nodes join" in advice) == (allow == (ABSENT,) and old == new)
        for command in re.findall(r"`totemctl (.*?)`", advice):
            site.ctl(command.replace("ADDRESS/PREFIX", new).replace("ADDRESS", new.partition("/")[0]))
        if "make the followed check" in advice or not started:
            me.faults.clear()
        if not started:
            site.ctl("service start web")
        retry_until(advice, lambda: site.active() == ["tope"])
        assert settings(new, new_host).items() <= settings_of(view().snapshot.definitions["web"]).items()
