"""Turns features on, in any order, as the manual describes."""

import json
import re
from collections.abc import Callable
from functools import partial
from random import Random

from totemd_lab.booted import ROOT
from totemd_lab.failover.management.changes import WAYS, Change
from totemd_lab.failover.management.site import PORTS, Problem, Service, Site
from totemd_lab.judges.services import Violation

FAILURE_TIMEOUT_S = 3
NETWORK = "192.0.2.{}"
"""The subnet that the shipped rulesets admit."""

_RESTRICTED = (ROOT / "examples/firewall/restricted-ssh.nft").read_text()
RULESETS = {
    "web": ((ROOT / "examples/firewall/web.nft").read_text(), {PORTS["wiki"]}),
    "restricted-ssh": (_RESTRICTED, set(PORTS.values())),
    "own-subnet": (_RESTRICTED.replace("dport 22 accept", "dport { 22, 80, 5480, 8080 } accept"), set()),
}
"""Each ruleset's text, and the ports that it closes."""


def create(site: Site, count: int) -> None:
    """Create a cluster of `count` nodes."""
    site.members = [site.fresh_host()]
    site.create_cluster(site.members, FAILURE_TIMEOUT_S)
    site.admit("n1")
    site.has_ids = site.attempt("n1", "--change-id first status")[0] != 64
    for _ in range(count - 1):
        site.join(site.fresh_host())


def wait_for_standbys(site: Site) -> None:
    """Wait until each node says that it could run the services that it may run."""

    def obstacles() -> list[Problem]:
        shown = site.node(site.members[0]).json("service", "status", check=None) or {}
        found = {
            (it["name"], node["nodeid"]): node["problem"] for it in shown.get("services", ()) for node in it["nodes"]
        }
        return [
            ("not running", f"{name} cannot run {service.name}: {problem}")
            for service in site.services.values()
            for name in site.eligible(service)
            if (problem := found.get((service.name, site.nodeids[name]), "it is not listed"))
        ]

    if site.services:
        site.expect_none(obstacles, poll_s=1)


def _console(site: Site, random: Random) -> None:
    site.ctl(random.choice(site.members), "web enable --timeout 90")
    site.import_authority()
    site.workstation.token = json.loads(site.ctl(site.members[0], "token create alice --role admin --json"))["token"]
    site.has_console = True


def _service(name: str, site: Site, random: Random, *, floats: bool = True, limited: bool = False) -> None:
    """A `limited` service is allowed on the first node, and on the last, which is the one that may leave."""
    allow = (site.members[0], site.members[-1]) if limited else ()
    service = Service(name, site.floating_address(name) if floats else "", allow)
    words = f"service add {name}"
    if name != "console":
        words += f" --unit {name}.service"
    if floats:
        words += f" --address {service.address}/24"
    if limited:
        words += f" --allow {','.join(allow)}"
    site.ctl(random.choice(site.members), words)
    site.services[name] = service
    wait_for_standbys(site)


def firewall(ruleset: str, site: Site, random: Random) -> None:
    """Load a ruleset. The commands must name what it cuts off, and nothing else."""
    text, site.closed = RULESETS[ruleset]
    site.has_firewall = True
    via = random.choice(site.members)
    output = site.ctl(via, "firewall set - --timeout 90", text) + site.ctl(via, "firewall enable --timeout 90")
    subjects = {f"service {name}": PORTS[name] for name in site.services if name != "console"}
    if site.has_console:
        subjects["web UI"] = PORTS["console"]
    for subject, port in subjects.items():
        if bool(re.search(f"cuts off the {subject}", output)) != (port in site.closed):
            state = "closes" if port in site.closed else "admits"
            raise Violation(
                "false status", f"the ruleset {ruleset} {state} the {subject}, but totemctl says:\n{output}"
            )


def _witness(site: Site, random: Random) -> None:
    site.witness = site.fresh_host()
    site.ctl(site.witness, "witness join", site.ctl(random.choice(site.members), "cluster invite --witness"))
    site.admit()


def _join(site: Site, _: Random) -> None:
    site.join(site.fresh_host())
    wait_for_standbys(site)


def _shrink(how: str, site: Site, random: Random) -> None:
    name = site.members.pop()
    del site.daemons[name]
    if how == "leave":
        site.ctl(name, "cluster leave")
    else:
        Change(
            site, random, random.choice(WAYS), f"node remove {name} --force", f"DELETE /nodes/{name}?force=true"
        ).make()
    site.wait(f"{name} is removed", lambda: "removed" in site.attempt(site.members[0], "cluster nodes --all")[1])
    site.power_off(site.node(name))


FEATURES: dict[str, Callable[[Site, Random], None]] = {
    "console": _console,
    "floating-console": partial(_service, "console"),
    "shop": partial(_service, "shop"),
    "limited-shop": partial(_service, "shop", limited=True),
    "wiki": partial(_service, "wiki", floats=False),
    "limited-wiki": partial(_service, "wiki", floats=False, limited=True),
    **{f"firewall-{name}": partial(firewall, name) for name in RULESETS},
    "witness": _witness,
    "join": _join,
    "leave": partial(_shrink, "leave"),
    "remove": partial(_shrink, "remove"),
}
