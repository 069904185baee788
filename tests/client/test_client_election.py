"""Leader election against real daemons, in asyncio, trio and blocking code."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import anyio
import pytest

from totemd.client import (
    AsyncElection,
    CannotConnect,
    Election,
    Leader,
    LeadershipLost,
    NotCurrent,
    Refused,
    blocking,
    open_files,
)
from totemd.files.reserved import RESERVED
from totemd.limits import ELECTION_VALUE_MAX
from totemd.testing import Cluster
from totemd_lab.unprivileged import acting_as
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

EXAMPLE = Path(__file__).parents[2] / "examples" / "elected_leader.py"
NOBODY = 65534
WAIT_S = 60
FAST = {"grace_s": 1.5, "stop_s": 0.5}

backends = pytest.mark.parametrize("backend", ["asyncio", "trio"])


@pytest.fixture(scope="module")
def single():
    with Cluster(1, configuration=f"applications {{\n uid: {NOBODY}\n}}\n") as cluster:
        yield cluster


@pytest.fixture
def node(single):
    return single.nodes[0]


@pytest.fixture
def path(tmp_path):
    return f"/{tmp_path.name}/leader"


def election(node, path, kind=Election, grace_s=600, stop_s=600):
    """By default a takeover outlasts any test, so only a resignation makes way for the next leader."""
    return kind(path, grace_s=grace_s, stop_s=stop_s, socket=node.socket, files_socket=node.files_socket)


def win(chosen, value="", timeout_s=WAIT_S):
    with chosen.campaign(value, timeout_s=timeout_s) as leadership:
        return leadership.token, time.monotonic()


@backends
def test_candidates_lead_one_at_a_time_with_rising_tokens(node, path, backend):
    chosen, tokens = election(node, path, AsyncElection), []

    async def lead(value):
        async with chosen.campaign(value, timeout_s=WAIT_S) as leadership:
            tokens.append(leadership.token)
            assert await chosen.leader() == Leader(value, 1, leadership.token)
            assert tokens[-1] == leadership.token
        assert not leadership.is_held()

    async def main():
        async with anyio.create_task_group() as tasks:
            for value in ("", "a", "\n\0é", "\U0001f41f" * ELECTION_VALUE_MAX):
                tasks.start_soon(lead, value)
        assert await chosen.leader() is None

    anyio.run(main, backend=backend)
    assert sorted(set(tokens)) == tokens
    assert len(tokens) == 4


@pytest.mark.slow
@backends
def test_a_campaign_that_is_cancelled_at_any_moment_resigns(node, path, backend):
    chosen = election(node, path, AsyncElection)

    async def main():
        for step in range(16):
            with anyio.move_on_after(0.001 * 1.4**step):
                async with chosen.campaign():
                    await anyio.sleep_forever()
        with anyio.CancelScope() as scope:
            async with chosen.campaign(timeout_s=WAIT_S):
                scope.cancel()
                await anyio.sleep_forever()

    anyio.run(main, backend=backend)
    assert win(election(node, path))


@backends
@pytest.mark.parametrize("fault", ["removed", pytest.param("not confirmed", marks=pytest.mark.slow)])
def test_losing_the_role_cancels_the_block(node, path, backend, fault):
    async def main():
        async with election(node, path, AsyncElection, **({} if fault == "removed" else FAST)).campaign():
            if fault == "removed":
                with open_files(node.files_socket) as files:
                    files.remove(path)
            else:
                node.daemon.pause()
            try:
                await anyio.sleep(WAIT_S)
            finally:
                node.daemon.resume()
            raise AssertionError("not cancelled")

    with pytest.raises(LeadershipLost, match=fault):
        anyio.run(main, backend=backend)


@pytest.mark.parametrize("error", [KeyError, KeyboardInterrupt, SystemExit])
def test_an_exception_passes_unchanged_and_resigns(node, path, error):
    with pytest.raises(error), election(node, path).campaign():
        raise error
    assert win(election(node, path))


def test_a_watch_reports_each_change_once(node, path):
    chosen = election(node, path)
    with chosen.watch() as leaders:
        assert next(leaders) is None
        with chosen.campaign("a") as leadership:
            assert leaders.next_leader(WAIT_S) == Leader("a", 1, leadership.token)
            for spelling in (path[1:], f"{path}/", path.replace("/", "//")):
                assert election(node, spelling).leader() == Leader("a", 1, leadership.token)
            with pytest.raises(TimeoutError, match="not elected"):
                win(chosen, timeout_s=0.3)
            with pytest.raises(TimeoutError):
                leaders.next_leader(0.1)
        assert leaders.next_leader(WAIT_S) is None


def test_mistakes_are_reported_and_overwrite_nothing(node, tmp_path):
    with open_files(node.files_socket) as files:
        files.put("/notes", b"precious")
        files.make_link("/link", "notes")
        for wrong in ("/notes", "/notes/leader", "/link", "/link/leader", "/", "/a/../b"):
            with pytest.raises(Refused):
                win(election(node, wrong), timeout_s=10)
        assert files.get("/notes").data == b"precious"
    with pytest.raises(CannotConnect):
        win(Election("/leader", socket=tmp_path / "none", files_socket=node.files_socket))
    for seconds in (0, 0.49, 3601, float("nan")):
        with pytest.raises(ValueError, match="invalid grace period"):
            election(node, "/leader", grace_s=seconds)
    with pytest.raises(ValueError, match="at most"):
        win(election(node, "/leader"), "x" * (ELECTION_VALUE_MAX + 1))
    with pytest.raises(TypeError, match="not bytes"):
        win(election(node, "/leader"), b"x")


@pytest.mark.root
def test_an_ordinary_user_can_campaign_only_in_its_own_directory(single, node):
    single.directory.chmod(0o755)
    with open_files(node.files_socket) as files:
        files.make_directory("/theirs")
        files.set_rights("/theirs", owner="nobody")
    with acting_as(NOBODY):
        chosen = election(node, "/theirs/job/leader")
        with chosen.campaign("me", timeout_s=WAIT_S):
            assert chosen.leader().value == "me"
        with pytest.raises(Refused, match="access"):
            win(election(node, "/forbidden"))


@pytest.mark.root
def test_an_application_needs_only_one_file_and_cannot_touch_the_clusters_own(single, node):
    single.directory.chmod(0o755)
    win(election(node, "/one.leader"))
    with open_files(node.files_socket) as files:
        files.set_rights("/one.leader", owner="nobody")
    with acting_as(NOBODY), open_files(node.files_socket) as files:
        chosen = election(node, "/one.leader")
        assert win(chosen, timeout_s=10)[0] < win(chosen, timeout_s=10)[0]
        with files.lock("nobody/job") as held:
            assert held.token
        with pytest.raises(Refused, match="access"), files.lock("job"):
            pass
        for top in {subtree.path.split("/")[1] for subtree in RESERVED} - {"private"}:
            with pytest.raises(Refused, match="access"):
                files.make_directory(f"/{top}")


@pytest.mark.root
def test_a_user_without_access_to_the_daemon_can_ask_who_leads(single, node, path):
    single.directory.chmod(0o755)
    chosen = election(node, path)
    with chosen.campaign("a") as leadership:
        record = open_files(node.files_socket).get(path).data
        with acting_as(NOBODY - 1):
            with pytest.raises((Refused, CannotConnect)):
                blocking.connect(node.socket)
            assert chosen.leader() == Leader("a", node.nodeid, leadership.token)
    # The file now names a leader that is not connected.
    open_files(node.files_socket).put(path, record)
    with acting_as(NOBODY - 1):
        assert chosen.leader() is None


@pytest.mark.slow
def test_a_leader_survives_a_restart_of_its_node(single, node, path):
    chosen = election(node, path)
    with chosen.campaign("a") as leadership, chosen.watch() as leaders:
        leader = next(leaders)
        node.kill()
        assert leaders.next_leader(WAIT_S) is None
        node.start()
        assert leaders.next_leader(WAIT_S) == leader
        single.wait()
    assert win(chosen)[0] > leadership.token


@contextmanager
def example(node, name):
    command = [sys.executable, EXAMPLE, name]
    with subprocess.Popen(command, env=os.environ | node.environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def prints(process, text):
    return any(text in line for line in process.stdout)


@pytest.mark.slow
def test_the_example_replaces_a_frozen_leader(node):
    with example(node, "alice") as alice:
        assert prints(alice, "working")
        with example(node, "bob") as bob:
            assert prints(bob, "the leader is alice")
            alice.send_signal(signal.SIGSTOP)
            assert prints(bob, "working")
            alice.send_signal(signal.SIGCONT)
            assert prints(alice, "no longer the leader")
            bob.send_signal(signal.SIGINT)
            assert bob.wait(WAIT_S) == 0
        assert prints(alice, "working")


@pytest.mark.slow
def test_only_a_fault_of_its_own_node_ends_a_leadership():
    with Cluster(3) as cluster, ThreadPoolExecutor() as threads:
        first, second, third = cluster.nodes
        with suppress(LeadershipLost), election(first, "/leader", grace_s=3, stop_s=1).campaign() as leadership:
            rival = threads.submit(win, election(second, "/leader", **FAST), timeout_s=2 * WAIT_S)
            first.store.stop()
            third.pause()
            time.sleep(4)
            third.resume()
            first.store.start()
            cluster.wait()
            assert leadership.is_held()
            cluster.partition([first])
            held_at = time.monotonic()
            while (now := time.monotonic()) and leadership.is_held() and not rival.done():
                held_at = now
                time.sleep(0.01)
            with pytest.raises(NotCurrent):
                election(first, "/leader").leader()
        token, won_at = rival.result()
        assert token > leadership.token
        assert won_at > held_at + 1


@pytest.mark.slow
def test_no_takeover_where_quorum_can_overlap(caplog):
    with Cluster(1, configuration="quorum {\n last_man_standing: 1\n}\n") as cluster, ThreadPoolExecutor() as threads:
        node = cluster.nodes[0]
        with blocking.connect(node.socket) as client:
            assert client.status().quorum_overlap
        chosen = election(node, "/leader", **FAST)
        with suppress(LeadershipLost), chosen.campaign() as leadership:
            node.kill()
            assert wait_until(lambda: not leadership.is_held(), WAIT_S)
        rival = threads.submit(win, chosen)
        node.start()
        assert wait_until(lambda: "no automatic takeover because last_man_standing" in caplog.text, WAIT_S)
        with pytest.raises(TimeoutError):
            rival.result(3)
        with open_files(node.files_socket) as files:
            files.remove("/leader")
        assert rival.result()[0] > leadership.token


def test_a_forked_child_does_not_lead_and_does_not_resign(node, path):
    program = f"""
import os, sys
from totemd.client import Election
election = Election({path!r}, grace_s=600, socket={str(node.socket)!r}, files_socket={str(node.files_socket)!r})
with election.watch(), election.campaign("parent") as leadership:
    if not (child := os.fork()):
        sys.exit(leadership.is_held() or election.leader().value != "parent")
    assert os.waitpid(child, 0)[1] == 0
    assert election.leader().token == leadership.token
"""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_cancelling_a_task_repeatedly_does_not_stop_its_resignation(node, path):
    async def lead(leads):
        async with election(node, path, AsyncElection).campaign(timeout_s=WAIT_S):
            leads.set()
            await anyio.sleep_forever()

    async def main():
        leads = asyncio.Event()
        task = asyncio.create_task(lead(leads))
        await leads.wait()
        while task.cancel():
            await asyncio.sleep(0)
        assert task.cancelled()

    asyncio.run(main())
    assert win(election(node, path))


def test_an_election_can_wait_for_a_node_that_has_not_started(monkeypatch):
    manual = (Path(__file__).parents[2] / "docs" / "locks.md").read_text()
    tokens = []

    async def serve(token):
        tokens.append(token)
        raise InterruptedError

    with Cluster(1) as cluster, ThreadPoolExecutor() as pool:
        (node,) = cluster.nodes
        for name, value in node.environment.items():
            monkeypatch.setenv(name, value)
        node.stop()
        for options in ({}, {"wait_s": 0.1}):
            with pytest.raises(CannotConnect):
                win(Election("/leader", **options))
        with pytest.raises(TimeoutError):
            win(Election("/leader", wait_s=None), timeout_s=0.1)

        example = {"serve": serve}
        exec(manual.partition("```python\n")[2].partition("```")[0], example)
        looping = pool.submit(asyncio.run, asyncio.wait_for(example["run"](), WAIT_S))
        winning = pool.submit(win, Election("/leader", wait_s=WAIT_S))
        watching = pool.submit(Election("/nobody", wait_s=WAIT_S).leader)
        time.sleep(0.3)
        node.start()
        assert winning.result()[0]
        assert watching.result() is None
        assert isinstance(looping.exception(), InterruptedError)
        assert len(tokens) == 1
