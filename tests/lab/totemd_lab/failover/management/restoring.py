"""Restores a backup at another site, and follows the advice until all works again."""

import json
import re
import time
from dataclasses import replace
from random import Random

from totemd_lab.booted import others
from totemd_lab.disasters.advice import steps_in
from totemd_lab.failover.management.features import wait_for_standbys
from totemd_lab.failover.management.site import HOSTS, Service, Site
from totemd_lab.judges.services import Violation

NETWORKS = ("10.79.0.{}", "203.0.113.{}")
"""The old authority may sign the first, which is private, but not the second."""
FIREWALL_LAG_S = 6.0
"""A node looks for a ruleset every 5 s."""
CLAIM_LAG_S = 5.0
INCOMPLETE = 3


def back_up(site: Site, random: Random, way: str) -> bytes:
    """Return a backup. One from the API lacks the key of the console's authority."""
    if way == "api" and site.consoles():
        site.note("GET /backup")
        if not (reply := site.workstation.request(site.consoles()[0], "GET /backup")).ok:
            raise Violation("command failed", f"GET /backup: {reply}")
        return reply.body
    site.ctl(via := random.choice(site.members), "cluster backup /lab/out/backup")
    return (site.node(via).out / "backup").read_bytes()


def restore(site: Site, old: Site, backup: bytes, random: Random) -> None:
    """Restore on a host with a former name or a new one. What the output does not name must work."""
    first = site.fresh_host(random.choice([*old.members, HOSTS[-1]]))
    site.settle()
    (site.node(first).out / "backup").write_bytes(backup)
    status, output = site.attempt(first, f"cluster restore /lab/out/backup --address {site.node(first).address}")
    ended = time.monotonic()
    site.note(f"{first}# totemctl cluster restore: {status}\n{output}")
    broken = [name for name in old.services if f"service {name} does not run" in output]
    names_firewall = old.has_firewall and re.search("The firewall cuts off|these rules were added", output)
    if status != (INCOMPLETE if broken or names_firewall else 0):
        raise Violation("command failed", f"the restore exits with {status}:\n{output}")
    site.members, site.has_ids, site.has_console = [first], old.has_ids, old.has_console
    site.services = {name: replace(service) for name, service in old.services.items()}
    site.admit(first)
    time.sleep(max(0, ended + FIREWALL_LAG_S - time.monotonic()))
    site.expect_none(site.ssh_problems, CLAIM_LAG_S)
    if json.loads(site.ctl(first, "firewall status --json"))["enabled"] != old.has_firewall:
        raise Violation("false status", f"the firewall is not as it was before the restore:\n{output}")
    if old.has_firewall:
        # The ruleset is that of the old site.
        site.ctl(first, "firewall disable --timeout 90")
    if site.has_console:
        tokens = json.loads(site.ctl(first, "token list --json"))["tokens"]
        if tokens:
            raise Violation("false status", f"the restore has brought back API tokens: {tokens}")
        site.workstation.token = json.loads(site.ctl(first, "token create alice --role admin --json"))["token"]
        site.import_authority()
        site.expect_none(lambda: site.console_problems([site.node(first).address]), CLAIM_LAG_S)
    site.expect_none(
        lambda: (
            ("false status", f"the restore exits with {status} and does not name {name}, but {problem}")
            for name, service in site.services.items()
            if name not in broken
            for _, problem in site.service_problems(service)
        ),
        CLAIM_LAG_S,
    )
    for name in broken:
        _mend(site, site.services[name], output)
    site.settle()
    site.join(site.fresh_host(random.choice(others(first, old.members))))
    site.settle()
    wait_for_standbys(site)


def _mend(site: Site, service: Service, output: str) -> None:
    (here,) = site.members
    steps = [it for it in steps_in(output, here, [here], {}) if f"service set {service.name} " in it.command]
    if not steps:
        raise Violation("false status", f"the restore gives no command that mends {service.name}:\n{output}")
    for _, command in steps:
        if "--address" in command:
            service.address = site.floating_address(service.name)
        words = command.replace("ADDRESS/PREFIX", f"{service.address}/24").replace("NODES", here)
        if allowed := re.search(r"--allow (\S+)|--clear allow", words):
            service.allow = tuple(allowed[1].split(",")) if allowed[1] else ()
        site.ctl(here, words.removeprefix("totemctl "))
