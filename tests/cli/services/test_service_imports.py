"""Definitions that arrive as files, on real daemons and stores: faulty ones wait, and stop nothing that runs."""

import json
import time

import pytest

from totemd.client import open_files
from totemd.documents import encode
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.settings import BLANK, with_values
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long]

ADD = "service add web --unit web --address 192.0.2.10/24 --prefer hake --grace 60"
REACTION_S = 1.5


def put(site, name, **values):
    definition = with_values(BLANK, {"units": (f"{name}.service",), "grace_s": 60.0, **values})
    with open_files(site.tope.store.socket) as files:
        files.put(f"{DEFINITIONS}/{name}", encode(definition))


def states(site):
    return {name: one["state"] for name, one in site.services().items()}


def findings(site):
    first = json.loads(site.ctl("why --json").out)
    return [first, *first["others"]]


def test_a_faulty_import_waits_until_its_fault_is_gone(site):
    site.changes(ADD)
    put(site, "orphan", after=("db",))
    put(site, "child", after=("orphan",))
    put(site, "hen", after=("egg",))
    put(site, "egg", after=("hen",))
    put(site, "odd", check_failures=0)
    waiting = ("orphan", "child", "hen", "egg", "odd")
    time.sleep(REACTION_S)
    assert states(site) == {"web": "running", **dict.fromkeys(waiting, "invalid")}
    assert not any(map(site.active, waiting))
    assert {one["service"] for one in findings(site) if one["check"] == "services"} == set(waiting)

    put(site, "db")
    assert site.changes("service add egg --unit egg --grace 60 --replace")
    assert site.changes("service remove odd")
    retry_until("all run", lambda: set(states(site).values()) == {"running"})


def test_a_copy_never_takes_the_address_of_the_service_that_has_it(site):
    site.changes(ADD)
    put(site, "copy", addresses=("192.0.2.10/24",))
    # Each of these makes the file of web the newer one.
    for line in ("service restart web", "service move web ling", "service stop web", "service start web"):
        site.changes(line)
        assert states(site)["copy"] == "invalid", line
    assert (len(site.active()), site.active("copy")) == (1, [])


@pytest.mark.parametrize(
    "fault",
    [{"allow": (99,)}, {"after": ("web",)}, {"after": ("web",), "units": ("other.service",)}, {"check_failures": 0}],
)
def test_a_faulty_import_does_not_stop_a_running_service(site, fault):
    site.changes(ADD)
    workload = site.hake.workloads["web"]
    stops = workload.stops
    put(site, "web", addresses=("192.0.2.10/24",), **fault)
    time.sleep(REACTION_S)
    assert (site.active(), workload.stops) == (["hake"], stops)
    assert any(one["check"] == "service_failover" for one in findings(site))


def test_a_command_never_makes_its_own_service_invalid(site):
    site.changes(ADD)
    put(site, "copy", addresses=("192.0.2.10/24",))
    site.changes("service set web --unit other")
    assert states(site) == {"web": "running", "copy": "invalid"}

    put(site, "web", units=("other.service",), addresses=("192.0.2.10/24",), after=("gone",))
    site.ctl("service set web --unit third --timeout 5", status=1)
    assert states(site)["web"] == "running"
    assert site.changes("service set web --unit third --clear after")

    site.changes("service remove copy")
    site.changes("service add db --unit db --grace 60")
    put(site, "db", addresses=("192.0.2.10/24",))
    site.changes("service restart web")
    site.ctl("service set web --unit fourth --timeout 5", status=1)
    assert states(site)["web"] == "running"
