"""The web UI in chromium: management tasks on a real cluster, 32 nodes, phones, the keyboard, and axe's checks."""

import shutil
import subprocess
from itertools import permutations
from pathlib import Path

import pytest
from web_cluster import service_runners, web_cluster

from fake_daemon import NODES, STATUS, FakeDaemon
from totemd.admin.disasters.backup_file import open_backup
from totemd.cli import ctl
from totemd.client import blocking
from totemd.web.api.limits import REQUEST_TIMEOUT_S
from totemd_lab.requirements import refuse
from totemd_lab.waiting import wait_for
from web_service import web_service
from worlds.many_services import large_cluster

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

ROOT = Path(__file__).parents[2]
SCREENS = {"phone": (375, 740, "dark"), "desktop": (1280, 900, "light")}
LAPTOP = {"width": 1366, "height": 768}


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


@pytest.fixture
def hosts(cluster):
    """Run the service runners, and leave no service and no drained node behind."""
    with service_runners(cluster) as found:
        yield found
        overview = cluster.api("DELETE", "/maintenance").body["overview"]
        for service in overview["services"]:
            cluster.api("POST", f"/services/{service['name']}/stop")
            cluster.api("DELETE", f"/services/{service['name']}")
        for nodeid in overview["drained"]:
            cluster.api("POST", f"/nodes/{nodeid}/undrain")


def check(page, name):
    """Assert that the page fits a dark phone and a light desktop, and that axe finds nothing on either."""
    page.locator("h1").wait_for()
    if not page.evaluate("'axe' in window"):
        page.evaluate((ROOT / "build/axe.js").read_text() + ";0")
    for screen, (width, height, scheme) in SCREENS.items():
        page.set_viewport_size({"width": width, "height": height})
        page.emulate_media(color_scheme=scheme)
        violations = page.evaluate("axe.run({resultTypes: ['violations']}).then(found => found.violations)")
        assert [(each["id"], each["nodes"][0]["html"]) for each in violations] == [], (name, screen)
        assert page.evaluate("document.documentElement.scrollWidth") <= width, (name, screen)


def bottom(locator):
    box = locator.bounding_box()
    return box["y"] + box["height"]


def log_in(page, cluster, path, token="admin"):
    page.goto(cluster.web.url + path)
    page.get_by_label("API token").fill(cluster.tokens.get(token, token))
    page.keyboard.press("Enter")
    page.locator("#logout").wait_for()


def press(page, name):
    """Activate a button with the keyboard."""
    page.get_by_role("button", name=name, exact=True, disabled=False).first.press("Enter")


def conclude(page):
    """Wait until the action has succeeded. Then close its dialog, or dismiss its task."""
    close = page.get_by_role("button", name="Close", exact=True, disabled=False)
    close.or_(page.locator("#tasks [data-state=done] button")).press("Enter")


def confirm(page, text):
    assert page.locator("#action-run").is_disabled()
    page.get_by_label("To confirm").fill(text)
    page.keyboard.press("Enter")
    conclude(page)


class Mouse:
    """Clicks on everything, and uses the keyboard only for text."""

    def __init__(self, page):
        self.page = page

    def press(self, name, role="button"):
        scope = self.page.locator("dialog[open]") if self.page.locator("dialog[open]").count() else self.page
        self.activate(scope.get_by_role(role, name=name, exact=True, disabled=False).first)

    def activate(self, target, key=None):
        target.click()

    def type(self, label, text):
        self.activate(self.page.get_by_label(label).first, key="End")
        self.page.keyboard.type(text)

    def choose(self, label, option):
        self.page.get_by_label(label).select_option(label=option)


class Keyboard(Mouse):
    """Reaches everything with the Tab key."""

    def activate(self, target, key="Enter"):
        target.wait_for()
        for _ in range(80):
            if target.evaluate("target => target === document.activeElement"):
                return self.page.keyboard.press(key)
            self.page.keyboard.press("Tab")
        raise AssertionError(f"Tab does not reach {target}")

    def choose(self, label, option):
        self.activate(self.page.get_by_label(label), key="Home")
        self.page.keyboard.type(option)


@pytest.mark.parametrize("device", [Mouse, Keyboard])
def test_the_routine_tasks(page, cluster, hosts, device, tmp_path):
    user, name = device(page), device.__name__.lower()

    def look(picture):
        # The second round would see the same pages.
        if device is Mouse:
            check(page, picture)

    def finish(button, picture):
        look(picture)
        user.press(button)
        end = page.locator("#tasks [data-state=done] button, #action-close:visible:text('Close')")
        end.wait_for()
        look(f"{picture}-done")
        output = page.locator("#action-output").inner_text()
        user.activate(end)
        return output

    def owner():
        service = cluster.api("GET", f"/services/{name}").body
        return service["state"], service["node"]

    page.goto(cluster.web.url)
    user.type("API token", cluster.tokens["admin"])
    user.press("Log in")
    page.locator("#logout").wait_for()

    user.press("Services", "link")
    user.press("Add a service")
    user.type("Name", name)
    user.type("Units", "nginx.service")
    user.type("Floating addresses", "192.0.2.10/24")
    user.activate(page.get_by_text("Placement"))
    user.choose("First choice", "tope")
    payloads = [f"docker:{name}", f"libvirt:{name}, a guest"]
    user.activate(page.get_by_text("Interface, shared units and payloads"))
    user.type("Payloads", ", ".join(payloads))
    user.press("Preview")
    page.locator("#action-details", has_text="member-nginx.service (part of nginx.service)").wait_for()
    cluster.api("GET", f"/services/{name}", status=404)
    finish("Add", "add-service")
    assert cluster.api("GET", f"/services/{name}").body["definition"]["payloads"] == payloads
    assert owner() == ("running", "tope")

    user.press("Move to ling")
    finish("Move", "move-service")
    assert owner() == ("running", "ling")

    user.press("Nodes", "link")
    user.press("ling", "link")
    page.locator("#services").get_by_role("link", name=name).wait_for()
    look("node")
    user.press("Drain ling")
    finish("Drain", "drain")
    assert owner() == ("running", "tope")
    page.locator("h1", has_text="drained").wait_for()

    user.press("Manage", "link")
    user.press("Create a token")
    user.type("Name", f"by-{name}")
    user.choose("Role", "operator")
    token = finish("Create", "create-token")
    assert cluster.api("GET", "/whoami", role=token).body == {"name": f"by-{name}", "role": "operator"}
    page.locator("#tokens", has_text=f"by-{name}").wait_for()
    assert token not in page.content()

    user.press("Download a backup")
    with page.expect_download() as download:
        finish("Download", "backup")
    download.value.save_as(tmp_path / "backup")
    with open_backup(tmp_path / "backup") as backup:
        assert [node.name for node in backup.manifest.nodes] == ["hake", "ling", "tope"]
        assert ("totemd-services", "definitions", name) in [item.names for item in backup.items]


def test_a_service_is_edited_with_a_preview(page, cluster, hosts):
    path = "/services/web"
    cluster.api("PUT", path, {"units": ["nginx.service"], "prefer": [2, 1]})
    log_in(page, cluster, "/services")
    press(page, "Add a service")
    page.get_by_label("Name", exact=True).fill("web")
    page.get_by_label("Units", exact=True).fill("other.service")
    press(page, "Preview")
    page.locator("#action-result", has_text="already in use").wait_for()
    press(page, "Cancel")

    press(page, "Edit")
    press(page, "Preview")
    page.locator("#action-details", has_text="already has these settings").wait_for()
    units = page.get_by_label("Units", exact=True)
    units.fill("<b>")
    press(page, "Preview")
    page.locator("#action-result", has_text="invalid unit '<b>").wait_for()
    hosts[2].faults.add("harms")
    units.fill("nginx.service, php.service")
    press(page, "Preview")
    page.locator("#action-details .critical", has_text="on tope: ssh would stop").wait_for()
    assert page.get_by_role("button", name="Save anyway").is_disabled()
    check(page, "edit-service-refused")
    hosts[2].faults.clear()
    # A further change needs a new preview.
    units.fill("nginx.service, cache.service")
    press(page, "Preview")
    page.locator("#action-details", has_text="Stops on ling: nginx.service").wait_for()
    cluster.api("PATCH", path, {"check_failures": 7})
    press(page, "Save")
    conclude(page)
    stored = cluster.api("GET", path).body["definition"]
    assert stored["resources"]["units"] == ["nginx.service", "cache.service"]
    assert (stored["prefer"], stored["supervision"]["check_failures"]) == ([2, 1], 7)


def test_every_page_is_accessible(page, cluster):
    cluster.api("POST", "/locks/backup", {"lease_ms": 600_000})
    page.goto(cluster.web.url)
    check(page, "login")
    log_in(page, cluster, "/")
    check(page, "overview")
    pages = {"network": "ling", "locks": "backup", "doctor": "Checked at", "manual": "Tutorial", "nodes": "Witness"}
    for name, text in pages.items():
        page.goto(f"{cluster.web.url}/{name}")
        page.locator("main", has_text=text).wait_for()
        check(page, name)
    press(page, "Invite a node")
    page.keyboard.press("Enter")
    page.locator("#action-output", has_text="totemd1-").wait_for()
    press(page, "Close")
    page.get_by_role("link", name="Manage").click()
    page.get_by_text("Commands for root on a host").click()
    check(page, "manage")
    assert "totemctl cluster expected N" in page.locator("#terminal").inner_text()
    assert page.locator("#terminal [data-action]").count() == 0
    with page.expect_download() as download:
        press(page, "Download a report")
        press(page, "Download")
    assert download.value.suggested_filename.endswith(".tar.gz")


def test_the_network_is_tested(page, cluster):
    log_in(page, cluster, "/network")
    press(page, "Test the network")
    press(page, "Run the test")
    page.get_by_text("Passed checks").click()
    assert "ling" in page.locator("#action-details").inner_text()
    check(page, "network-test")


def test_advice_leads_to_its_action_and_to_the_manual(page, cluster, hosts):
    cluster.api("PUT", "/services/web", {"units": ["nginx.service"]})
    cluster.api("PUT", "/maintenance")
    log_in(page, cluster, "/")
    card = page.locator(".problems .card", has_text="totemctl service maintenance off").first
    # A busy test host adds problems, which fold this one away.
    unfold = "card => [card, card.closest('#more')].forEach(each => each?.setAttribute('open', ''))"
    card.evaluate(unfold)
    check(page, "advice")
    card.get_by_role("link", name="Read the manual").click()
    assert 0 <= round(page.locator("#manual-page #service_failover").bounding_box()["y"]) < 900
    check(page, "manual-health")
    page.go_back()
    card.evaluate(unfold)
    for name in ("End maintenance", "Confirm"):
        press(page, name)
    conclude(page)
    assert not cluster.api("GET", "/services").body["maintenance"]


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
    wait_for("the change has reached tope", lambda: "token: 12000" in cluster.nodes[2].config.read_text(), 30)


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


def test_a_file_is_uploaded_and_its_versions_are_compared(page, cluster, tmp_path):
    def upload(button, data):
        (tmp_path / "a #%.conf").write_bytes(data)
        press(page, button)
        page.locator("#action").get_by_label("File").set_input_files(tmp_path / "a #%.conf")
        page.locator("#action-run").click()

    path, binary = "/files/a%20%23%25.conf", bytes(range(256)) * 4096
    log_in(page, cluster, "/files")
    check(page, "files")
    upload("Upload", binary + b"!")
    assert "too large" in page.locator("#action input").evaluate("input => input.validationMessage")
    press(page, "Cancel")
    upload("Upload", binary)
    press(page, "Close")
    upload("Upload", b"other")
    page.locator("#action-result", has_text="already in use").wait_for()
    check(page, "upload")
    press(page, "Cancel")
    assert cluster.api("GET", path).body == binary
    page.get_by_role("link", name="a #%.conf").click()
    for text in ("one", "<b>two</b>"):
        upload("Upload a new version", f"same\n{text}\n".encode())
        press(page, "Close")
        page.locator("#entries", has_text=text).wait_for()
    assert "the-admin" in page.locator("#old").inner_text()
    press(page, "Compare with next")
    page.locator("#action-details", has_text="Changed by token the-admin").wait_for()
    assert page.locator("#action-details .removed").last.inner_text() == "-one"
    assert page.locator("#action-details .added").last.inner_text() == "+<b>two</b>"
    check(page, "diff")


def test_the_log_of_a_failure_stands_above_the_nodes_journal(page, cluster, hosts):
    hosts[1].faults.add("crashes")
    cluster.api("PUT", "/services/web?wait_s=0", {"units": ["nginx.service"], "prefer": [2]})
    log_in(page, cluster, "/services")
    press(page, "Failure log of ling")
    page.locator("#log-saved", has_text="journal line 49").wait_for()
    page.locator("#log-text", has_text="nginx.service on node 2").wait_for()
    check(page, "failure-log")
    hosts[1].journal.append("a later line")
    page.locator("#log-text", has_text="a later line").wait_for()
    hosts[1].faults.clear()


def test_the_log_of_any_unit_of_a_service_or_of_totemd_is_shown(page, cluster, hosts):
    cluster.api("PUT", "/services/web", {"units": ["php.service", "nginx.service"], "prefer": [2]})
    log_in(page, cluster, "/services", "oncall")
    press(page, "Log")
    page.locator("#log-text", has_text="nginx.service on node 2").wait_for()
    page.get_by_label("Unit", exact=True).select_option("php.service")
    page.locator("#log-text", has_text="php.service on node 2").wait_for()

    page.goto(f"{cluster.web.url}/node?id=3")
    press(page, "Unit log")
    page.locator("#log-text", has_text="totemd.service on node 3").wait_for()
    for unit, place, text in (("*", "state", "invalid unit"), ("totemd-files.service", "text", "totemd-files.service")):
        page.get_by_label("Unit", exact=True).fill(unit)
        page.keyboard.press("Enter")
        page.locator(f"#log-{place}", has_text=text).wait_for()


class OpenLog:
    """The log of a service on ling, in a page whose timers the test advances."""

    def __init__(self, page, cluster, hosts, token="oncall"):
        self.page, self.journal = page, hosts[1].journal
        self.text = page.locator("#log-text")
        self.journal += [f"line {number}" for number in range(1200)]
        cluster.api("PUT", "/services/web", {"units": ["nginx.service"], "prefer": [2], "grace_s": 60})
        page.clock.install()
        log_in(page, cluster, "/services?name=web", token)
        page.evaluate("""() => {
          const plain = fetch;
          window.asked = 0;
          window.fetch = (path, options) => {
            window.asked += path.includes("/log?");
            return plain(path, options);
          };
        }""")
        press(page, "Log")
        self.wait_for("line 1199")

    def wait_for(self, text):
        self.text.filter(has_text=text).wait_for()

    def lines(self):
        return self.text.text_content().split("\n")

    def requests_in(self, seconds):
        before = self.page.evaluate("asked")
        for _ in range(seconds // 2):
            self.page.clock.fast_forward(2000)
            self.page.wait_for_timeout(50)
        return self.page.evaluate("asked") - before


def test_a_log_follows_shows_more_and_stays_masked_text(page, cluster, hosts):
    log = OpenLog(page, cluster, hosts)
    assert log.lines() == log.journal[-100:]
    log.journal += ["<img src=x> `a`", "password=hunter2", "x" * 300]
    log.wait_for("xxx")
    assert log.lines() == [*log.journal[-100:-2], "password=***", "x" * 300]
    assert log.text.locator("*").count() == 0
    assert log.text.evaluate("box => box.scrollHeight - box.scrollTop - box.clientHeight") < 2
    assert 1 <= log.requests_in(20) <= 12
    check(page, "log")
    # A smaller window is no reason to pause.
    page.set_viewport_size({"width": 600, "height": 500})
    log.journal.append("after the resize")
    log.wait_for("after the resize")
    page.get_by_label("Lines").select_option("1000")
    log.wait_for("line 204")
    assert len(log.lines()) == 1000
    assert log.requests_in(20) <= 3
    # The API's default is that of release 0.5.0.
    path = "/nodes/2/log?unit=nginx.service"
    assert cluster.api("GET", path).body["lines"] == log.journal[-10:]
    for lines in ("0", "1001", "many"):
        cluster.api("GET", f"{path}&lines={lines}", status=400)
    cluster.api("GET", f"{path}&lines=100", role="operator", status=403)


def test_a_log_rests_while_it_is_read_hidden_or_closed(page, cluster, hosts):
    log = OpenLog(page, cluster, hosts)
    hide = "Object.defineProperty(document, 'hidden', {value: true, configurable: true})"
    for number, (begin, end) in enumerate(
        (
            ("box.scrollTop = 100", "box.scrollTop = box.scrollHeight"),
            ("getSelection().setBaseAndExtent(box.firstChild, 2, box.firstChild, 30)", "getSelection().empty()"),
            (hide, "delete document.hidden"),
            ("document.getElementById('log-follow').click()",) * 2,
        )
    ):
        look = "box => [box.textContent, box.scrollTop, getSelection().toString()]"
        log.text.evaluate(f"box => {{ {begin} }}")
        before = log.text.evaluate(look)
        log.journal.append(f"news {number}")
        assert log.requests_in(10) == 0, begin
        assert log.text.evaluate(look) == before, begin
        log.text.evaluate(f"box => {{ {end} }}")
        log.wait_for(f"news {number}")
    page.keyboard.press("Escape")
    page.wait_for_function("() => !document.getElementById('log-text').textContent")
    assert log.requests_in(10) == 0


def test_a_log_outlasts_an_error_and_ends_with_the_login(page, cluster, hosts):
    with blocking.connect(cluster.nodes[0].socket) as client:
        log = OpenLog(page, cluster, hosts, client.token_create("reader", "oncall"))
        page.route("**/log?*", lambda route: route.abort())
        page.locator("#log-state", has_text="No reply").wait_for()
        assert log.lines() == log.journal[-100:]
        page.unroute("**/log?*")
        log.journal.append("back again")
        log.requests_in(10)
        log.wait_for("back again")
        client.token_revoke("reader")
    page.locator("#log-state", has_text="Not following").wait_for()
    assert log.requests_in(20) == 0


def test_a_services_page_leads_with_its_state_and_has_its_history(page, cluster, hosts):
    # The earlier tests have made the admin a busy author, whose changes of several services share one event.
    with blocking.connect(cluster.nodes[0].socket) as client:
        author = client.token_create("rarely-used", "admin")
    for name in ("web", "other"):
        definition = {"units": [f"{name}.service"], "prefer": [2], "grace_s": 60}
        cluster.api("PUT", f"/services/{name}", definition, role=author)
    cluster.api("POST", "/services/web/move", {"nodeid": 3}, role=author)
    page.set_viewport_size(LAPTOP)
    log_in(page, cluster, "/services?name=web")
    page.locator("#events", has_text="move web to tope").wait_for()
    page.locator("#state", has_text="tope").wait_for()
    assert page.locator("h1").inner_text() == "web running"
    assert "other" not in page.locator("#events").inner_text()
    for name in ("Log", "Restart", "Stop", "Edit", "Move to ling"):
        assert bottom(page.get_by_role("button", name=name, exact=True)) <= LAPTOP["height"]
    shown = page.locator("main").inner_text().lower()
    assert "observed" not in shown
    assert "fencing token" not in shown
    check(page, "service")

    page.get_by_text("Diagnostic details").press("Enter")
    token = cluster.api("GET", "/services/web").body["token"]
    assert page.locator("dt:text('Fencing token') + dd").inner_text() == str(token)
    assert page.locator("dt:text('Observed on ling') + dd").inner_text().startswith("absent")
    check(page, "service-diagnostics")
    press(page, "Log of ling")
    page.locator("#log-text", has_text="web.service on node 2").wait_for()


def test_the_page_agrees_with_itself_about_drained_nodes(page, cluster, hosts):
    cluster.api("PUT", "/services/web", {"units": ["nginx.service"], "prefer": [2], "grace_s": 60})
    log_in(page, cluster, "/services")
    for button in ("Drain ling", "Drain"):
        press(page, button)
    page.locator("#tasks [data-state=done]").wait_for()
    for button in ("Undrain ling", "Undrain"):
        press(page, button)
    with page.expect_request(lambda request: "totemd-after-action" in request.headers) as first_view:
        press(page, "Close")
    assert "Drained now: none" in first_view.value.response().text()
    page.get_by_text("Drained now: none").wait_for()
    assert "because the node was drained" in page.locator("#service-web").inner_text()
    assert "is drained" not in page.locator("body").inner_text()


def test_a_nodes_page_says_what_its_failure_would_do(page, cluster, hosts):
    cluster.api("PUT", "/services/web", {"units": ["nginx.service"], "prefer": [2, 3], "grace_s": 60})
    cluster.api("PUT", "/services/db", {"units": ["db.service"], "allow": [2], "grace_s": 60})
    log_in(page, cluster, "/node?id=2")
    page.locator("#forecast p.bad", has_text="db").wait_for()
    page.locator("#forecast p:not(.bad)", has_text="web starts on tope").wait_for()
    assert page.locator("#forecast p.bad").count() == 1
    check(page, "forecast")


def test_a_rebalance_is_previewed_and_carried_out(page, cluster, hosts):
    cluster.api("PUT", "/services/web", {"units": ["nginx.service"], "prefer": [2], "grace_s": 60})
    cluster.api("POST", "/services/web/move", {"nodeid": 3})
    log_in(page, cluster, "/node?id=2")
    for button in ("Rebalance the services", "Preview"):
        press(page, button)
    page.get_by_text("web stops, and starts on ling").wait_for()
    Mouse(page).press("Rebalance")
    conclude(page)
    assert cluster.api("GET", "/services/web").body["node"] == "ling"


def test_a_node_has_one_button_that_stops_its_daemon(page, cluster):
    log_in(page, cluster, "/node?id=2")
    assert page.get_by_role("button", name="daemon").all_inner_texts() == ["Shut down the daemon"]
    page.get_by_text("If the daemon does not shut down").press("Enter")
    check(page, "last-resort")
    press(page, "Kill the daemon")
    assert "without first stopping" in page.locator("#action-risk").inner_text()


def test_a_service_is_moved_stopped_and_removed(page, cluster):
    with service_runners(cluster) as (_, _, tope):
        tope.faults.add("missing")
        settings = {"units": ["nginx.service"], "addresses": ["192.0.2.10/24"], "check": "http://localhost/<b>"}
        cluster.api("PUT", "/services/web", settings | {"prefer": [1], "grace_s": 60})
        log_in(page, cluster, "/")
        page.locator("#services", has_text="running").get_by_role("link", name="web").click()
        page.locator("#service-web", has_text="localhost/<b>").wait_for()
        check(page, "services")
        press(page, "Log")
        page.locator("#log-text", has_text="nginx.service on node 1").wait_for()
        page.keyboard.press("Escape")
        page.get_by_role("link", name="Services").click()
        for button, owner in (
            ("Move to ling", "ling"),
            ("Drain ling", "hake"),
            ("Begin maintenance", "hake"),
            ("End maintenance", "hake"),
        ):
            press(page, button)
            page.locator("#action-run").press("Enter")
            conclude(page)
            assert cluster.api("GET", "/services/web").body["node"] == owner
        for button in ("Stop", "Remove"):
            press(page, button)
            confirm(page, "web")
        cluster.api("POST", "/nodes/2/undrain")
        page.locator("main", has_text="No highly available service").wait_for()


def test_a_crashed_node_is_shown_and_removed_by_keyboard(page, cluster):
    log_in(page, cluster, "/")
    page.get_by_role("link", name="tope").focus()
    cluster.nodes[2].kill()
    page.locator("#node-3", has_text="absent").wait_for()
    page.locator(".problems .card", has_text="tope").first.wait_for()
    check(page, "crash")
    # The refreshes have kept the focus on the link.
    page.keyboard.press("Enter")
    page.locator("#actions").wait_for()
    check(page, "absent-node")
    press(page, "Replace")
    page.get_by_label("To confirm").fill("tope")
    page.keyboard.press("Enter")
    page.locator("#action-output", has_text="totemd1-").wait_for()
    press(page, "Close")
    press(page, "Remove")
    assert "cannot be undone" in page.locator("#action-risk").inner_text()
    page.keyboard.type("ling\n")
    assert page.get_by_label("To confirm").input_value() == "ling"
    check(page, "remove")
    assert len(cluster.api("GET", "/nodes").body) == 3
    confirm(page, "tope")
    assert [node["name"] for node in cluster.api("GET", "/nodes").body] == ["hake", "ling"]
    # The console leaves the page of a removed node by itself.
    page.wait_for_url("**/nodes")
    page.goto(f"{cluster.web.url}/history")
    page.locator("#events", has_text="the-admin").wait_for()
    page.locator("#events .warning summary", has_text="tope").first.wait_for()
    check(page, "history")


def test_a_running_node_is_renamed_and_removed_and_a_witness_is_invited(page, tmp_path):
    with web_cluster(tmp_path, "hake", "ling", "tope") as cluster:
        log_in(page, cluster, "/node?id=3")
        page.locator("#host", has_text="Memory").wait_for()
        press(page, "Change")
        page.get_by_label("New name").fill("dab")
        check(page, "change-node")
        press(page, "Save")
        conclude(page)
        page.locator("h1", has_text="dab").wait_for()
        press(page, "Remove")
        confirm(page, "dab")
        assert [node["name"] for node in cluster.api("GET", "/nodes").body] == ["hake", "ling"]
        press(page, "Add a witness")
        press(page, "Create a ticket")
        page.locator("#action-result", has_text="totemctl witness join").wait_for()
        assert page.locator("#action-output").inner_text().startswith("totemd")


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
            assert page.locator("#ring tbody tr").count() == 32
            assert page.locator("#nodes .counts .mark").all_inner_texts() == ["16 absent", "16 member"]
            assert page.locator("#node-17 [data-label=Memory]").inner_text() == "unknown"
            # Without the shared files, nobody knows whether there are services.
            assert "cannot be shown" in page.locator("#services").inner_text()
            check(page, "split")
            page.goto(f"{web.url}/network")
            check(page, "network-32")
            assert page.locator("#loss_percent td.bad").count() == 15


@pytest.mark.parametrize(("nodes", "services", "lost"), [(3, 0, 0), (3, 3, 1), (3, 300, 1), (32, 3, 0), (32, 300, 5)])
def test_the_overview_begins_with_problems_services_and_nodes(page, tmp_path, capsys, nodes, services, lost):
    with (
        large_cluster(tmp_path, nodes, services, lost) as (daemon, node),
        web_service(tmp_path, daemon.path, node.store.socket),
    ):
        assert ctl.main(["web", "login", f"--socket={tmp_path}/login.sock"]) == 0
        page.set_viewport_size(LAPTOP)
        page.goto(capsys.readouterr().out.split()[0])
        parts = [page.locator(each) for each in (".problems", "#services", "#nodes")]
        assert bottom(parts[2]) <= LAPTOP["height"]
        assert bottom(parts[1]) <= LAPTOP["height"]
        # What needs attention is among the few rows.
        assert parts[2].locator("tbody tr", has_text="absent").count() == lost
        assert sum(int(text.split()[0]) for text in parts[1].locator(".counts a").all_inner_texts()) == services
        if lost:
            assert parts[1].locator("tbody .mark").first.inner_text() != "running"
        check(page, f"overview-{nodes}-{services}")

        page.set_viewport_size({"width": 375, "height": 740})
        tops = [each.bounding_box()["y"] for each in (*parts, page.locator("#charts"), page.locator("svg.ring"))]
        assert tops == sorted(set(tops))
        assert tops[1] < 740


def test_one_of_1000_services_is_found(page, tmp_path, capsys):
    with (
        large_cluster(tmp_path, 32, 1000) as (daemon, node),
        web_service(tmp_path, daemon.path, node.store.socket) as web,
    ):
        assert ctl.main(["web", "login", f"--socket={tmp_path}/login.sock"]) == 0
        page.goto(capsys.readouterr().out.split()[0])
        assert "37 %" in page.locator("#node-1").inner_text()
        page.get_by_role("link", name="All 1000 services").click()
        page.get_by_role("link", name="Next").click()
        page.get_by_text("51 to 100 of 1000").wait_for()
        check(page, "services-1000")
        page.get_by_label("Search").press_sequentially("app077")
        page.get_by_text("1 to 10 of 10", exact=True).wait_for()
        page.keyboard.type("7")
        page.locator("#service-app0777").wait_for()
        page.goto(f"{web.url}/nodes")
        page.locator("#node-1").get_by_role("link", name="32 services").click()
        page.get_by_text("1 to 32 of 32").wait_for()


def test_a_live_move_is_previewed_followed_and_cancelled(page, cluster, hosts):
    cluster.api("PUT", "/services/vm", {"units": ["ha-qemu@vm.service"], "prefer": ["hake", "ling"], "grace_s": 60})
    hosts[0].faults.add("busy")
    log_in(page, cluster, "/services", "oncall")
    tasks = page.locator("#tasks")

    def begin(button):
        press(page, button)
        page.get_by_label("live or not at all").check()
        press(page, "Preview")
        page.get_by_text("vm moves live to ling").wait_for()
        press(page, button.split()[0])
        tasks.locator("[data-state=running]", has_text="80 Mbit/s").wait_for()

    for button, title, reason in (
        ("Move to ling", "Move vm to ling", "cancelled"),
        ("Drain hake", "Drain hake", "undrained"),
    ):
        begin(button)
        check(page, title)
        press(page, f"Cancel: {title}")
        tasks.locator("[data-state=failed]", has_text=reason).wait_for()
    begin("Move to ling")
    # The task outlasts the limits of an ordinary request.
    page.wait_for_timeout(1000 * (REQUEST_TIMEOUT_S + 3))
    hosts[0].faults.clear()
    tasks.locator("[data-state=done]", has_text="pause of 0.25 s").wait_for()
