"""What only the API does with the configuration and the backup: masks by role, preconditions and the download."""

import re

import pytest
from web_cluster import web_cluster

from totemd.admin.disasters.backup_file import open_backup
from totemd.client import blocking, open_files
from totemd.host.web.settings import KEY, KEY_MARK
from totemd.redaction import without_secrets
from totemd.web.api import limits
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.realtime, pytest.mark.long, pytest.mark.forked, pytest.mark.slow]

SECRET = r"secret\.[a-z]+"
"""The dot keeps the random keys in the configuration from matching."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("configuration"), "hake", "ling") as cluster:
        yield cluster


def real_text(cluster):
    with blocking.connect(cluster.nodes[0].socket) as client:
        return client.config_show().text


@pytest.mark.gate
def test_secrets_are_masked_for_lower_roles_and_survive_a_round_trip(cluster):
    api, setting = cluster.api, "/configuration/settings/quorum.device.net.bmc_pass"
    text = re.sub(r"( *)name: (hake|ling)\n", r"\g<0>\1ipmi_password: secret.\2\n", real_text(cluster))
    version = api("PUT", "/configuration", {"text": text, "comment": "pass=secret.comment"}, If_Match="*").body[
        "version"
    ]
    api("PUT", setting, {"value": "secret.bmc"})
    for role in ("viewer", "operator"):
        masked = api("GET", "/configuration", role=role)
        paths = ("/configuration/versions", f"/configuration/versions/{version}", setting)
        seen = [masked.body, *(api("GET", path, role=role).body for path in paths)]
        seen.append(api("POST", "/configuration/diff", {"text": "#"}, role=role).body)
        assert not re.search(SECRET, str(seen))
    checked = api("POST", "/configuration/validate", {"text": masked.body["text"]}, role="operator").body
    assert (checked["valid"], checked["diff"]) == (True, "")
    # A right guess looks like a wrong one.
    assert api("POST", "/configuration/diff", {"text": real_text(cluster)}, role="viewer").body["different"]

    edited = {"text": masked.body["text"].replace("token: 10000", "token: 10001")}
    assert api("PUT", "/configuration", edited, If_Match=masked.headers["ETag"]).body["changed"]
    assert not api("PUT", setting, {"value": "***"}).body["changed"]
    assert api("GET", setting).body["value"] == "secret.bmc"
    assert sorted(re.findall(SECRET, real_text(cluster))) == ["secret.bmc", "secret.hake", "secret.ling"]
    api("PUT", f"{setting}2", {"value": "***"}, status=422)
    api("DELETE", setting)


@pytest.mark.gate
def test_a_secret_in_the_description_of_a_change_reaches_no_viewer(cluster):
    with blocking.connect(cluster.nodes[0].socket) as client:
        client.config_propose(real_text(cluster) + "# noted\n", what="bmc.password set to secret.what")
    token = cluster.tokens["viewer"]
    session = cluster.web.ask("POST", "/login", "", token, Origin=cluster.web.url).body["session"]

    def shown():
        routes = [cluster.api("GET", path, role="viewer") for path in ("/history", "/history/incidents", "/diagnosis")]
        pages = [cluster.web.ask("GET", f"/view{path}", session) for path in ("/", "/history", "/configuration")]
        return [str(each.body) for each in routes + pages]

    wait_for("the change in the history", lambda: sum("bmc.password set to" in text for text in shown()) >= 4, 30)
    assert "secret.what" not in "".join(shown())


def test_without_a_version_an_outdated_text_needs_force(cluster):
    old = real_text(cluster)
    cluster.api("PUT", "/configuration/settings/totem.join", {"value": 77})
    refusal = cluster.api("PUT", "/configuration", {"text": old}, If_Match="*", status=409).body
    assert "would undo later changes" in refusal["error"]
    cluster.api("PUT", "/configuration", {"text": old, "force": True}, If_Match="*")
    assert "join: 77" not in real_text(cluster)


@pytest.mark.gate
@pytest.mark.parametrize("setting", ["system.state_dir", "logging.logfile"])
def test_a_token_cannot_make_the_daemons_write_elsewhere(cluster, setting, tmp_path):
    section, key = setting.split(".")
    switch = "    to_logfile: yes\n" if key == "logfile" else ""
    text = f"{real_text(cluster)}\n{section} {{\n{switch}    {key}: {tmp_path}/new\n}}\n"
    assert setting in cluster.api("PUT", "/configuration", {"text": text}, If_Match="*", status=409).body["error"]
    assert not list(tmp_path.iterdir())


def test_the_backup_is_a_download_and_is_recorded(cluster, tmp_path):
    content = bytes(range(256)) * 2000
    cluster.api("PUT", "/directories/private", status=None)
    cluster.api("PUT", "/files/private/key", content)
    for _ in range(limits.BACKUPS_MAX + 1):
        response = cluster.api("GET", "/backup")
    assert re.fullmatch(r'attachment; filename="[\w-]+\.backup"', response.headers["Content-Disposition"])
    assert "no-store" in response.headers["Cache-Control"]
    (tmp_path / "backup").write_bytes(response.body)
    with open_backup(tmp_path / "backup") as backup:
        assert (backup.manifest.configuration, backup.manifest.caveat) == (real_text(cluster), "")
        assert [item.read() for item in backup.items if item.names == ("private", "key")] == [content]
    with blocking.connect(cluster.nodes[0].socket) as client:
        assert any("the-admin requested a backup" in event.text for event in client.history(kinds="token_action"))


def test_the_backup_says_that_it_lacks_the_key_of_the_authority(cluster):
    cluster.api("PUT", "/directories/private", status=None)
    assert "Totemd-Warnings" not in cluster.api("GET", "/backup").headers
    with open_files(cluster.stores[0].socket) as files:
        files.put(KEY, KEY_MARK + b"only for root")
    response = cluster.api("GET", "/backup")
    assert b"only for root" not in response.body
    assert "certificate authority" in response.headers["Totemd-Warnings"]


def test_a_backup_that_may_lack_writes_must_be_asked_for(cluster, tmp_path):
    cluster.stores[1].stop()
    assert "allow_stale" in cluster.api("GET", "/backup", status=503).body["error"]
    response = cluster.api("GET", "/backup?allow_stale=true")
    assert "lacking recent writes" in response.headers["Totemd-Warnings"]
    (tmp_path / "backup").write_bytes(response.body)
    with open_backup(tmp_path / "backup") as backup:
        assert backup.manifest.caveat
    cluster.nodes[1].stop()
    wait_for("quorum is lost", lambda: not cluster.api("GET", "/status").body["quorate"], 60)
    assert "may have been revoked" in cluster.api("GET", "/backup?allow_stale=true", status=503).body["error"]
    assert cluster.api("GET", "/configuration").body["text"] == without_secrets(real_text(cluster))
