"""A runner tries the checks of a proposed definition, with real shells."""

import pytest
import trio

from totemd.ha.core.model.definitions import FOLLOWS_COMMAND
from totemd.ha.core.model.inquiries import Assessment, Inquiry
from totemd.ha.runner import trials
from totemd.ha.settings import BLANK, with_values

pytestmark = [pytest.mark.trio, pytest.mark.realtime]

SERVER = with_values(BLANK, {"units": ("a.service",)})


async def tried(settings, *, stored=None, environment=None, is_from_root=True, tries_command=True):
    inquiry = Inquiry("web", with_values(SERVER, settings), (), tries_command, is_from_root)
    return await trials.with_trials(Assessment(), inquiry, 1, stored, environment)


@pytest.fixture
def broken(tmp_path):
    (tmp_path / "plain").write_text("true")
    (tmp_path / "script").write_text("#!/bin/nosuchshell\n")
    (tmp_path / "script").chmod(0o755)
    return tmp_path


def following(command):
    return {"follow": FOLLOWS_COMMAND, "check_command": command}


@pytest.mark.parametrize(
    "command",
    ["pidoff x", "{0}/plain", "{0}/script", "{0}", "echo x | gerp x", "sh -c 'pidoff x'", "true && pidoff", "echo 'x"],
)
async def test_a_command_that_cannot_be_run_is_a_mistake(command, broken):
    command = command.format(broken)
    assert (await tried(following(command))).followed_mistake
    found = await tried({"check_command": command}, environment={})
    assert found.health_mistake
    assert not found.objections


@pytest.mark.parametrize(
    "command", ["pidoff x", "{0}/plain", "{0}/script", "{0}/none", "{0}", "ls 2>&1 | gerp x", "ls && pidoff", "echo 'x"]
)
async def test_a_standby_finds_a_mistake_in_a_health_command(command, broken):
    assert (await tried({"check_command": command.format(broken)})).health_mistake


@pytest.mark.parametrize(
    "command",
    [
        "touch {0}/ran",
        "touch {0}/ran; exit 127",
        "pidoff x || touch {0}/ran",
        "pidoff & touch {0}/ran",
        "cd /bin && ./touch {0}/ran",
        "test -x /none && /none",
        "PATH=/opt pidoff",
        "grep 'a|pidoff ' x \\| y",
        'ls "$(touch {0}/ran "a|pidoff x")"',
        "ls # a | pidoff",
    ],
)
async def test_a_standby_runs_no_health_command_and_invents_no_mistake(command, tmp_path):
    assert await tried({"check_command": command.format(tmp_path)}) == Assessment(has_tried_checks=True)
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize("settings", [following("sleep 2"), {"check_command": "sleep 2"}])
async def test_a_trial_ends_before_the_inquiry_does(settings):
    with trio.fail_after(trials.ANSWER_S + 0.2):
        assert await tried(settings, environment={}) == Assessment()


@pytest.mark.parametrize("command", ["false", "exit 2", "echo not found; exit 1", "pidoff x | grep x"])
async def test_any_other_failure_is_a_verdict(command):
    followed = await tried(following(command))
    assert followed.check_failure
    assert not followed.followed_mistake
    assert (await tried({"check_command": command}, environment={})).objections


async def test_a_node_that_is_not_allowed_runs_nothing(tmp_path):
    settings = following(f"touch {tmp_path}/ran")
    await tried({**settings, "allow": (2,)})
    assert not (tmp_path / "ran").exists()
    await tried({**settings, "allow": (1, 2)})
    assert (tmp_path / "ran").exists()


async def test_the_owner_tries_its_check_with_the_variables_of_the_service():
    settings = {"check_command": 'test "$TOTEMD_FENCING_TOKEN" = 7'}
    assert await tried(settings, environment={"TOTEMD_FENCING_TOKEN": "7"}) == Assessment(has_tried_checks=True)


async def test_a_host_that_cannot_be_resolved_is_a_mistake(monkeypatch):
    async def unknown(*_, **__):
        raise trio.socket.gaierror(trio.socket.EAI_NONAME, "unknown")

    monkeypatch.setattr(trio.socket, "getaddrinfo", unknown)
    monkeypatch.setattr(trio, "open_tcp_stream", unknown)
    assert (await tried({"follow": "http://lcoalhost/"})).followed_mistake
    assert (await tried({"check": "http://lcoalhost/"})).health_mistake


async def test_a_closed_port_is_a_verdict():
    with trio.socket.socket() as unused:
        await unused.bind(("127.0.0.1", 0))
        found = await tried({"follow": f"tcp://127.0.0.1:{unused.getsockname()[1]}"})
    assert found.check_failure
    assert not found.followed_mistake


async def test_a_check_that_needs_longer_than_a_trial_stays_unknown(monkeypatch):
    monkeypatch.setattr(trials, "TRIAL_S", 0.2)
    assert await tried(following("sleep 2")) == Assessment()
    assert (await tried({**following("sleep 2"), "check_timeout_s": 0.2})).check_failure


@pytest.mark.parametrize("follow", ["", FOLLOWS_COMMAND])
async def test_a_token_gets_only_the_stored_command_and_not_its_output(follow, tmp_path):
    settings = {"follow": follow, "check_command": f"touch {tmp_path}/ran; echo secret; exit 127"}
    other = with_values(SERVER, {"check_command": "true"})
    for stored in (None, other):
        assert await tried(settings, stored=stored, environment={}, is_from_root=False) == Assessment()
    assert await tried(settings, tries_command=False) == Assessment()
    assert not (tmp_path / "ran").exists()
    stored = with_values(SERVER, {**settings, "follow": "" if follow else FOLLOWS_COMMAND})
    found = await tried(settings, stored=stored, environment={}, is_from_root=False)
    assert (tmp_path / "ran").exists()
    assert "secret" not in repr(found)
