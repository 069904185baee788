"""In chromium, each button that can move the console's own address acts once, and the page comes back by itself.

SCREENSHOTS=docs retakes the manual's pictures, after MINUTES of traffic. MINUTES=60 fills the charts.
"""

import json
import os
import shlex
import shutil
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES
from totemd_lab.failover.clusters import WebServers
from totemd_lab.places import Namespace
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

ADDRESS = "192.0.2.10"
URL = f"https://{ADDRESS}:5480"
MINUTES = int(os.environ.get("MINUTES", "0"))

# The first reply to each change is lost, and its repeat comes when the address has had time to move.
LOSE_REPLIES = """
const [plain, seen] = [fetch, new Set()];
window.fetch = async (path, options) => {
  const response = await plain(path, options), key = options.headers["Idempotency-Key"];
  if (!key || seen.has(key)) return response;
  seen.add(key);
  await new Promise((resolve) => setTimeout(resolve, 3000));
  throw new TypeError("Failed to fetch");
};
"""


def open_browser(stack, cluster, directory):
    """Return a page of a chromium on the hosts' network."""
    from playwright.sync_api import sync_playwright

    desk = stack.enter_context(closing(Namespace(mounts=())))
    cluster.bridge.attach(desk, "192.0.2.98/24")
    program = directory / "chromium"
    program.write_text(f'#!/bin/sh\nexec {shlex.join(desk.command(["chromium"]))} "$@"\n')
    program.chmod(0o755)
    options = ["--disable-gpu", "--no-proxy-server", "--ignore-certificate-errors"]
    browser = stack.enter_context(sync_playwright()).chromium.launch(executable_path=program, args=options)
    page = stack.enter_context(closing(browser)).new_page()
    page.set_default_timeout(90_000)
    return page


def log_in(page, cluster):
    created = json.loads(cluster.shell("tope", "totemctl --json token create alice --role admin"))
    page.goto(URL)
    page.get_by_label("API token").fill(created["token"])
    page.get_by_role("button", name="Log in", exact=True).click()
    page.locator("#logout").wait_for()


@pytest.mark.parametrize("script", ["0", LOSE_REPLIES], ids=["plain", "lost replies"])
def test_each_button_acts_once_and_the_page_comes_back(tmp_path, script):
    if not all(map(shutil.which, ("nginx", "chromium"))):
        refuse("needs the packages nginx and chromium")
    with ExitStack() as stack:
        cluster, errors = WebServers(stack), []

        def ctl(words):
            return cluster.shell("tope", f"totemctl {words}")

        def holders():
            return [name for name in NAMES if f"{ADDRESS}/" in cluster.shell(name, "ip -o address")]

        def running():
            return [name for name in NAMES if cluster.node(name).property("totemd", "ActiveState") == "active"]

        def actions():
            """An action is recorded as one change, or as one request with the changes that it entails."""
            history = ctl("history --kind token_action --limit 1000")
            return Counter(requests=history.count("API token alice requested"), changes=history.count("by token alice"))

        def click(name):
            button = page.get_by_role("button", name=name, exact=True).first
            action = json.loads(button.get_attribute("data-action") or "{}")
            button.click()
            return action

        def end_of_task(action, state):
            page.locator("#action").wait_for(state="hidden")
            if state == "done" and "then" in action:
                page.wait_for_url(URL + action["then"])
            task = page.locator("#tasks [data-state]:not([data-state=running])")
            assert task.get_attribute("data-state") == state, task.inner_text()
            text = task.inner_text()
            task.get_by_role("button").click()
            return text

        def end_of_dialog():
            page.locator("#action-result", has_text="Done.").wait_for()
            click("Close")

        def act(path, button, holder, typed="", state="done", prepare=lambda: None, meanwhile=lambda: None):
            page.goto(URL + path)
            before = actions()
            if button == "Kill the daemon":
                page.get_by_text("If the daemon does not shut down").click()
            action = click(button)
            prepare()
            if typed:
                page.get_by_label("To confirm").fill(typed)
            page.locator("#action-run").click()
            meanwhile()
            text = end_of_task(action, state) if action["long"] else end_of_dialog()
            cluster.wait(f"{holder} has the address", lambda: holders() == [holder])
            page.wait_for_event("response", lambda response: "/view/" in response.url and response.ok)
            page.locator("main:not(.stale) h1").wait_for()
            new = actions() - before
            assert (new["requests"] or new["changes"]) in ((1,) if state == "done" else (0, 1)), ctl("history")
            return text

        def allow_only_the_others():
            page.locator("#action").get_by_text("Placement").click()
            page.get_by_label("Second choice").select_option(index=0)
            page.get_by_label("First choice").select_option(label="ling")
            for name in NAMES:
                page.get_by_role("checkbox", name=name).set_checked(name != "hake")
            preview("Save")

        def describe_a_rival():
            page.get_by_label("Name", exact=True).fill("rival")
            page.get_by_label("Floating addresses").fill("192.0.2.11/24")
            page.locator("#action").get_by_text("Placement").click()
            page.get_by_role("checkbox", name="hake").check()
            preview("Add")

        def preview(verb):
            click("Preview")
            page.locator("#action-run", has_text=verb).wait_for()

        def fail_in_maintenance(name, service=""):
            ctl(f"service maintenance on {service}")
            for each in NAMES:
                cluster.shell(each, f"systemctl {'stop' if each == name else 'start'} nginx")

        def move_to_hake():
            ctl("service move console hake")

        def revive_hake():
            cluster.shell("hake", "systemctl start totemd")
            cluster.wait_for_runner("hake")

        def start_again():
            cluster.wait("the address is gone", lambda: not holders())
            page.wait_for_timeout(5000)
            ctl("service start console")

        for host in cluster.nodes:
            host.add_fuse()
        cluster.create_cluster(NAMES, failure_timeout_s=5)
        cluster.add_subnet()
        for words in ("files wait", f"service add console --address {ADDRESS}/24 --prefer hake,ling", "web enable"):
            ctl(words)
        page = open_browser(stack, cluster, tmp_path)
        page.on("pageerror", lambda error: errors.append(error))
        page.add_init_script(script)
        log_in(page, cluster)

        act("/services", "Stop", "hake", "console", meanwhile=start_again)
        act("/services", "Move to ling", "ling")
        act("/services", "Restart", "ling")
        act("/node?id=2", "Drain ling", "hake")
        # Placement moves a service only after FAILBACK_S, so the next three share one move.
        ctl("node drain tope")
        act("/services", "Add a service", "hake", prepare=describe_a_rival)
        ctl("service stop rival")
        ctl("service set console --apart-from rival")
        act("/services?name=rival", "Start", "hake")
        act("/services", "Undrain ling", "ling")
        for words in ("service stop rival", "node undrain tope", "service move console hake"):
            ctl(words)

        # A followed check that has failed meanwhile moves the address as soon as maintenance ends.
        cluster.shell("hake", "systemctl start nginx")
        ctl("service set console --follow tcp://127.0.0.1:80 --allow hake,ling")
        fail_in_maintenance("hake")
        act("/services", "End maintenance", "ling")
        fail_in_maintenance("ling", "console")
        act("/services?name=console", "End its maintenance", "hake")
        ctl("service set console --clear follow --clear allow")

        act("/node?id=1", "Shut down the daemon", "ling", "hake")
        assert "loses quorum" in act("/node?id=2", "Shut down the daemon", "ling", "ling", "failed")
        assert running() == ["ling", "tope"]
        revive_hake()
        move_to_hake()
        act("/services?name=console", "Edit", "ling", prepare=allow_only_the_others)
        # These are offered only for other nodes, but the address can move while their dialog is open.
        ctl("service set console --clear allow --prefer ling")
        act("/node?id=1", "Kill the daemon", "ling", "hake", prepare=move_to_hake)
        assert running() == ["ling", "tope"]
        revive_hake()
        assert "from another node" in act("/node?id=1", "Remove", "hake", "hake", "failed", prepare=move_to_hake)
        page.get_by_text("drain this node first").wait_for()
        ctl("node drain hake")
        act("/node?id=1", "Remove", "ling", "hake")
        assert running() == ["ling", "tope"]

        # Only maintenance keeps the address without quorum.
        ctl("service maintenance on")
        page.goto(f"{URL}/services")
        action = click("End maintenance")
        cluster.shell("tope", "systemctl stop totemd")
        page.locator("#action-run").click()
        assert "quorum" in end_of_task(action, "failed")
        assert (holders(), errors) == (["ling"], [])


@pytest.mark.timeout(900 + 60 * MINUTES)
def test_the_overview_shows_what_the_manuals_screenshots_do(tmp_path):
    if not all(map(shutil.which, ("nginx", "chromium"))):
        refuse("needs the packages nginx and chromium")
    directory = os.environ.get("SCREENSHOTS", tmp_path)
    writer = "[Service]\nExecStart=bash -c 'while sleep 0.$RANDOM; do date >/etc/totemd/shared/last-job; done'\n"
    with ExitStack() as stack:
        cluster = WebServers(stack)
        for host in cluster.nodes:
            host.add_fuse()
            cluster.shell(host.name, "install -Dm644 /dev/stdin /etc/systemd/system/jobs.service", writer)
        cluster.create_cluster(NAMES, failure_timeout_s=5)
        cluster.add_subnet()
        for words in (
            "files wait",
            f"service add console --address {ADDRESS}/24 --prefer hake",
            "web enable",
            "service add jobs --unit jobs.service --prefer ling",
            "service add web --unit nginx.service --address 192.0.2.11/24 --prefer tope",
        ):
            cluster.shell("hake", f"totemctl {words}")
        page = open_browser(stack, cluster, tmp_path)
        log_in(page, cluster)
        page.get_by_role("cell", name="running").nth(2).wait_for()
        for wait_ms in [0] + [60_000] * MINUTES:
            page.wait_for_timeout(wait_ms)
            height = page.locator("#ring").bounding_box()["y"]
            clip = {"x": 0, "y": 0, "width": 1280, "height": height}
            page.screenshot(path=f"{directory}/web-cluster.png", full_page=True, clip=clip, caret="initial")

        page.set_viewport_size({"width": 375, "height": 880})
        page.emulate_media(color_scheme="dark")
        faults.power_off(cluster, cluster.node("tope"))
        page.get_by_role("row").filter(has_text="192.0.2.11").filter(has_text="running", has_not_text="tope").wait_for()
        page.wait_for_timeout(15_000)  # Let the diagnosis settle.
        page.reload()
        page.get_by_text("2 of 3 votes").first.wait_for()
        page.screenshot(path=f"{directory}/web-phone.png", caret="initial")
