"""Services that a release has stored and started, through an upgrade with the package's postinst."""

from contextlib import ExitStack
from random import Random

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES
from totemd_lab.builds import snapshot
from totemd_lab.failover import crashes, jobs
from totemd_lab.failover.debian import IPV4, IPV6
from totemd_lab.failover.graphs import draw_service
from totemd_lab.failover.rounds import judged
from totemd_lab.failover.steps import apply
from totemd_lab.released import PREVIOUS_RELEASE
from totemd_lab.requirements import require_release

pytestmark = [pytest.mark.root, pytest.mark.systemd]

# The events that are hardest for each shape.
EVENTS = {"wrapper": ("reboot-standby", "crash"), "alias": ("disable",), "mount": ("move", "restart-network")}


def upgrade_node_by_node(judge, present, order):
    for node in order:
        print(f"upgrading {node}")
        judge.cluster.upgrade(node, present)
        judge.cluster.wait_for_member(node)
        for each in NAMES:
            judge.settle(ask=each)


@pytest.mark.parametrize("order", [NAMES, NAMES[::-1]], ids=["owner-first", "owner-last"])
def test_stored_services_run_once_during_the_upgrade_and_are_protected_after_it(tmp_path, order):
    random = Random(0)
    services = [draw_service(random, number, [shape]) for number, shape in enumerate(EVENTS)]
    for number, service in enumerate(services, 50):
        service.enabled = service.enabled or service.listed
        service.addresses = [f"{IPV4.format(number)}/24", f"{IPV6.format(number)}/64"]
        service.running_on, service.options = (), "--prefer hake"
    with ExitStack() as stack:
        released = require_release(stack, PREVIOUS_RELEASE)
        present = snapshot(stack, plain=True)
        judge = stack.enter_context(judged(released, ["ifupdown"] * 3, tmp_path))
        judge.add(services)
        judge.settle()
        upgrade_node_by_node(judge, present, order)
        for service, events in zip(services, EVENTS.values(), strict=True):
            for event in events:
                apply(judge, event, service, random)


def test_an_upgrade_restarts_no_service_in_maintenance_and_the_new_runner_outlasts_a_crash(tmp_path):
    random = Random(0)
    services = [draw_service(random, number, [shape]) for number, shape in enumerate(("wrapper", "mount"))]
    for number, service in enumerate(services, 50):
        service.addresses = [f"{IPV4.format(number)}/24", f"{IPV6.format(number)}/64"]
        service.running_on, service.options = (), "--prefer hake --grace 8"
    # The release has guarded only this job's template.
    part = f"[Unit]\nPartOf={services[0].listed[0]}\n"
    timer = "[Timer]\nAccuracySec=1ms\nOnActiveSec=1\n[Install]\nWantedBy=timers.target\n"
    services[0].files["dump@.service"] = part + "[Service]\nExecStart=sleep infinity\n"
    services[0].files["dump@.timer"] = part + timer
    services[0].enabled.append("dump@a.timer")
    workers = [unit for service in services for unit in service.workers]
    with ExitStack() as stack:
        released = require_release(stack, PREVIOUS_RELEASE)
        present = snapshot(stack, plain=True)
        judge = stack.enter_context(judged(released, ["ifupdown"] * 3, tmp_path))
        judge.add(services)
        judge.settle()
        for service in services:
            judge.command("hake", f"totemctl service move {service.name} hake")
        owner = judge.cluster.node("hake")
        first = len(judge.holders.samples()) - 1
        judge.cluster.wait("the job", lambda: owner.pids("dump@a.service"))
        assert "totemd-gate" not in owner.property("dump@a.service", "Requires")
        with crashes.same_processes(owner, [*workers, "dump@a.service"]):
            judge.command("hake", "totemctl service maintenance on")
            for node in NAMES:
                judge.cluster.upgrade(node, present)
                judge.cluster.wait_for_member(node)
            judge.command("hake", "totemctl service maintenance off")
            judge.settle()
            assert "totemd-gate" in owner.property("dump@a.service", "Requires")
            assert owner.property("dump@a.timer", "ActiveState") == "active"
            crashes.crash_once(owner, workers, random, judge.watch)
        assert judge.interrupted(first) == []


def fail_over(judge, source, target):
    """Gather the services on `source`, and cut its power while only `target` may take them."""
    third = next(node for node in NAMES if node not in (source, target))
    for service in judge.services:
        if judge.owner(service) != source:
            judge.command(source, f"totemctl service move {service.name} {source}")
    judge.command(source, f"totemctl node drain {third}")
    with judge.excused(source, boots=True), faults.powered_off(judge.cluster, judge.cluster.node(source)):
        judge.wait_running([target])
    judge.cluster.wait_for_member(source)
    judge.command(target, f"totemctl node undrain {third}")
    judge.settle(ask=target)


def test_services_fail_over_between_the_releases_during_an_upgrade_and_a_downgrade(tmp_path):
    random = Random(0)
    services = [draw_service(random, number, [shape]) for number, shape in enumerate(("wrapper", "mount"))]
    for number, service in enumerate(services, 50):
        service.addresses = [f"{IPV4.format(number)}/24"]
        service.running_on = ()
        service.options = ""
    first, second, third = NAMES
    with ExitStack() as stack:
        released = require_release(stack, PREVIOUS_RELEASE)
        present = snapshot(stack, plain=True)
        judge = stack.enter_context(judged(released, ["ifupdown"] * 3, tmp_path))
        judge.add(services)
        judge.settle()
        for image in (present, released):
            upgrade_node_by_node(judge, image, [first])
            fail_over(judge, second, first)
            upgrade_node_by_node(judge, image, [second])
            # The third node keeps the previous release, so that the others can go back.
            fail_over(judge, first, third)
        fail_over(judge, third, second)


def test_a_job_is_not_repeated_in_moves_between_the_releases(tmp_path):
    service = jobs.draw_service(Random(0))
    service.options = "--prefer hake"
    service.files |= {name: f"{text}Persistent=true\n" for name, text in service.files.items() if ".timer" in name}
    with ExitStack() as stack:
        released = require_release(stack, PREVIOUS_RELEASE)
        present = snapshot(stack, plain=True)
        judge = stack.enter_context(judged(released, ["ifupdown"] * 3, tmp_path))
        judge.add([service])
        upgrade_node_by_node(judge, present, ["ling"])
        # Each target has been the owner before, and so has an old stamp of its own.
        judge.command("ling", f"totemctl service move {service.name} ling")
        for target in ("hake", "ling", "hake"):
            ended = len(jobs.logged(judge.cluster, "ended"))
            judge.wait(
                "not running", lambda ended=ended: "no run" * (len(jobs.logged(judge.cluster, "ended")) == ended), 45
            )
            judge.command("ling", f"totemctl service move {service.name} {target}")
            judge.watch(3)
            jobs.check(judge.cluster)
        assert {host for _, host in jobs.logged(judge.cluster, "ended")} == {"hake", "ling"}
