"""The web UI in chromium: management tasks on a real cluster, 32 nodes, phones, the keyboard, and axe's checks.

SCREENSHOTS=DIRECTORY saves a picture of every page that is checked.
"""

import os
import shutil
import subprocess
from itertools import permutations
from pathlib import Path

import pytest
from web_cluster import service_runners, web_cluster

from fake_daemon import NODES, STATUS, FakeDaemon
from totemd.cli import ctl
from totemd.client import blocking
from totemd_lab.machines import wait_until
from totemd_lab.requirements import refuse
from web_service import web_service

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SCREENS = {"phone": (375, 740, "dark"), "desktop": (1280, 900, "light")}


@pytest.fixture(scope="module")
def browser():
    from playwright.sync_api import sync_playwright

    if not (shutil.which("chromium") and shutil.which("npm")):
        refuse("needs chromium and npm")
    subprocess.run([ROOT / "tests/lab/unpack-axe"], check=True, timeout=120)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu"])


@pytest.fixture
def page(browser):
    errors = []
    with browser.new_context(viewport={"width": 1280, "height": 900}) as context:
        page = context.new_page()
        page.set_default_timeout(90_000)
        page.on("pageerror", lambda error: errors.append(error))
        page.on("console", lambda message: "Content Security" in message.text and errors.append(message.text))
        yield page
    assert errors == []


@pytest.fixture(scope="module")
def cluster(browser, tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("ui"), "hake", "ling", "tope") as cluster:
        yield cluster


def check(page, name):
    """Assert that the page fits a dark phone and a light desktop, and that axe finds nothing on either."""
    page.locator("h1").wait_for()
    if not page.evaluate("'axe' in window"):
        page.evaluate((ROOT / "build/axe.js").read_text() + ";0")
    for screen, (width, height, scheme) in SCREENS.items():
        page.set_viewport_size({"width": width, "height": height})
        page.emulate_media(color_scheme=scheme)
        if directory := os.environ.get("SCREENSHOTS"):
            page.screenshot(path=f"{directory}/{name}-{screen}.png", full_page=True, caret="initial")
        violations = page.evaluate("axe.run({resultTypes: ['violations']}).then(found => found.violations)")
        assert [(each["id"], each["nodes"][0]["html"]) for each in violations] == [], (name, screen)
        assert page.evaluate("document.documentElement.scrollWidth") <= width, (name, screen)


def log_in(page, cluster, path, token="admin"):
    page.goto(cluster.web.url + path)
    page.get_by_label("API token").fill(cluster.tokens.get(token, token))
    page.keyboard.press("Enter")
    page.locator("#logout").wait_for()


def press(page, name):
    """Activate a button with the keyboard."""
    page.get_by_role("button", name=name, exact=True, disabled=False).first.press("Enter")


def confirm(page, text):
    assert page.locator("#action-run").is_disabled()
    page.get_by_label("To confirm").fill(text)
    page.keyboard.press("Enter")
    press(page, "Close")


def test_every_page_is_accessible(page, cluster):
    cluster.api("POST", "/locks/backup", {"lease_ms": 600_000})
    page.goto(cluster.web.url)
    check(page, "login")
    log_in(page, cluster, "/")
    check(page, "overview")
    for name, text in {"network": "ling", "locks": "backup", "doctor": "Checked at", "commands": "Invite"}.items():
        page.goto(f"{cluster.web.url}/{name}")
        page.locator("main", has_text=text).wait_for()
        check(page, name)
    press(page, "Invite a node")
    page.keyboard.press("Enter")
    page.locator("#action-output", has_text="totemd1-").wait_for()
    press(page, "Close")
    with page.expect_download() as download:
        press(page, "Download a report")
    assert download.value.suggested_filename.endswith(".tar.gz")


def test_a_viewer_is_offered_no_changes_and_is_logged_out_by_revocation(page, cluster):
    with blocking.connect(cluster.nodes[0].socket) as client:
        log_in(page, cluster, "/node?id=2", client.token_create("guest", "viewer"))
        assert page.locator("[data-action]").count() == 0
        assert "totemdt" not in page.evaluate("JSON.stringify(localStorage)")
        client.token_revoke("guest")
    page.get_by_label("API token").wait_for()


def test_the_configuration_is_validated_before_it_is_applied(page, cluster):
    log_in(page, cluster, "/configuration")
    check(page, "configuration")
    press(page, "Edit")
    editor = page.get_by_role("textbox", name="Content")
    text = editor.input_value()
    for value, result in (("many", "many"), ("12000", "Valid on all members")):
        editor.fill(text.replace("token: 10000", f"token: {value}"))
        press(page, "Validate")
        page.locator("#editor-result", has_text=result).wait_for()
        assert page.locator("#editor-save").is_enabled() == value.isdigit()
    assert "token: 12000" in page.locator("#editor-diff .added").last.inner_text()
    check(page, "editor")
    press(page, "Apply…")
    confirm(page, "apply")
    wait_until(lambda: "token: 12000" in cluster.nodes[2].config.read_text(), 30, "the change has reached tope")


def test_a_file_is_edited_without_overwriting_others_and_restored(page, cluster):
    path, first = "/files/%3Cb%3E%27%20%23%3F", b"\xef\xbb\xbfone\r\n"
    cluster.api("PUT", path, first)
    log_in(page, cluster, "/files")
    page.get_by_role("link", name="<b>' #?").click()
    editor = page.get_by_role("textbox", name="Content")
    press(page, "Edit")
    editor.fill(editor.input_value() + "two\n")
    press(page, "Save")
    page.locator("#entries", has_text="two").wait_for()
    assert cluster.api("GET", path).body == first + b"two\r\n"
    press(page, "Restore")
    confirm(page, "restore")
    assert cluster.api("GET", path).body == first
    page.locator("#entries", has_not_text="two").wait_for()
    check(page, "file")
    press(page, "Edit")
    editor.fill("mine")
    cluster.api("PUT", path, b"theirs")
    press(page, "Save")
    page.locator("#editor-result", has_text="has changed").wait_for()
    assert (editor.input_value(), cluster.api("GET", path).body) == ("mine", b"theirs")


def test_a_service_is_moved_stopped_and_removed(page, cluster):
    with service_runners(cluster) as (_, _, tope):
        tope.faults.add("missing")
        settings = {"units": ["nginx.service"], "addresses": ["192.0.2.10/24"], "check": "http://localhost/<b>"}
        cluster.api("PUT", "/services/web", settings | {"prefer": [1], "grace_s": 60})
        log_in(page, cluster, "/")
        page.locator("#services", has_text="running").get_by_role("link", name="web").click()
        page.locator("#service-web", has_text="localhost/<b>").wait_for()
        check(page, "services")
        for button, owner in (
            ("Move to ling", "ling"),
            ("Drain ling", "hake"),
            ("Begin maintenance", "hake"),
            ("End maintenance", "hake"),
        ):
            for name in (button, "Confirm", "Close"):
                press(page, name)
            assert cluster.api("GET", "/services/web").body["node"] == owner
        for button in ("Stop", "Remove"):
            press(page, button)
            confirm(page, "web")
        page.locator("main", has_text="No highly available service").wait_for()


def test_a_crashed_node_is_shown_and_removed_by_keyboard(page, cluster):
    log_in(page, cluster, "/")
    page.get_by_role("link", name="tope (3)").focus()
    cluster.nodes[2].stop(9)
    page.locator("#node-3", has_text="absent").wait_for()
    page.locator(".problems .card", has_text="tope").first.wait_for()
    check(page, "crash")
    # The refreshes have kept the focus on the link.
    page.keyboard.press("Enter")
    page.locator("#actions").wait_for()
    check(page, "node")
    press(page, "Remove")
    assert "cannot be undone" in page.locator("#action-risk").inner_text()
    page.keyboard.type("ling\n")
    assert page.get_by_label("To confirm").input_value() == "ling"
    check(page, "remove")
    assert len(cluster.api("GET", "/nodes").body) == 3
    confirm(page, "tope")
    assert [node["name"] for node in cluster.api("GET", "/nodes").body] == ["hake", "ling"]
    page.goto(f"{cluster.web.url}/history")
    page.locator("#events", has_text="the-admin").wait_for()
    page.locator("#events .warning summary", has_text="tope (3)").first.wait_for()
    check(page, "history")


def test_32_nodes_in_a_split(page, tmp_path, capsys):
    nodes = [
        NODES["nodes"][0]
        | {"nodeid": n, "name": f"rack{n // 8}-host{n}", "local": n == 1, "state": "member" if n <= 16 else "dead"}
        for n in range(1, 33)
    ]
    votes = {"expected": 32, "highest": 32, "total": 16, "quorum": 17}
    with FakeDaemon(tmp_path / "daemon") as daemon:
        daemon.on("status", {**STATUS, "members": nodes[:16], "votes": votes, "quorate": False})
        daemon.on("nodes", {"nodes": nodes})
        daemon.on("history", {"events": []})
        daemon.on("history_track", {})
        pairs = permutations(range(1, 17), 2)
        links = [{"sender": a, "receiver": b, "latency_ms": 0.3, "loss_percent": 12 * (b == 7)} for a, b in pairs]
        daemon.features = ["link_matrix"]
        daemon.on("link_matrix", {"links": links})
        with web_service(tmp_path, daemon.path) as web:
            assert ctl.main(["web", "login", f"--socket={tmp_path}/login.sock"]) == 0
            page.goto(capsys.readouterr().out.split()[0])
            page.locator("#verdict", has_text="Critical").wait_for()
            assert page.locator("#nodes tbody tr").count() == 32
            ring = page.locator("svg.ring").bounding_box()
            assert ring["y"] + ring["height"] < 900
            check(page, "split")
            page.goto(f"{web.url}/network")
            check(page, "network-32")
            assert page.locator("#loss_percent td.bad").count() == 15
