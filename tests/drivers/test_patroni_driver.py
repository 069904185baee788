"""The driver's wheel in Debian's Patroni and in PyPI's, on real daemons, compared with Patroni's driver for etcd."""

import json
import re
import signal
import subprocess
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest

from totemd.client import open_files
from totemd.testing import Cluster
from totemd_lab.waiting import wait_until

ROOT = Path(__file__).parents[2]
TTL_S = 5
RETRY_S = 2

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long]


@pytest.fixture(scope="module")
def running():
    with Cluster(3) as cluster:
        with open_files(cluster.nodes[0].files_socket) as files:
            files.make_directory("/service")
        yield cluster


@pytest.fixture
def cluster(running):
    yield running
    running.heal()
    running.wait()


class Member:
    def __init__(self, stack, python, config):
        command = [*python, Path(__file__).with_name("patroni_member.py"), json.dumps(config)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.process = stack.enter_context(subprocess.Popen(command, **pipes))
        stack.callback(self.process.kill)

    def __call__(self, *call):
        print(json.dumps(call), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def leader(self):
        return (self("read")["leader"] or [None])[0]


@pytest.fixture(params=["debian", "pypi"])
def start(request, installed, cluster):
    """Starts a member of one new Patroni cluster on the node with an index."""
    scope = uuid.uuid4().hex

    def start_member(name, node=0, *, patroni=request.param, **settings):
        config = {"name": name, "scope": scope, "ttl": TTL_S, "retry_timeout": RETRY_S, "loop_wait": 1}
        if "etcd3" not in settings:
            config["totemd"] = {"socket": str(cluster.nodes[node].files_socket)}
        member = Member(stack, installed[patroni], config | settings)
        assert member("read") != "DCSError"
        return member

    start_member.directory = f"/service/{scope}"
    with ExitStack() as stack:
        yield start_member


@pytest.mark.installs
def test_a_patroni_from_pypi_works_on_debians_python_as_the_manual_says(tmp_path, system_python, cluster):
    (commands,) = re.findall(r"(?s)```sh\n(.*?)```", (ROOT / "docs/postgresql.md").read_text())
    commands = commands.replace("/opt/patroni", str(tmp_path)).replace("/usr/lib/totemd", str(system_python.parent))
    subprocess.run(["/usr/bin/python3", "-m", "venv", tmp_path], check=True)
    subprocess.run([tmp_path / "bin/pip", "install", "--quiet", "patroni[psycopg2-binary]<6"], check=True)
    subprocess.run(["sh", "-ec", commands], cwd=ROOT, check=True)
    config = {"name": "a", "scope": uuid.uuid4().hex, "ttl": TTL_S, "retry_timeout": RETRY_S, "loop_wait": 1}
    config["totemd"] = {"socket": str(cluster.nodes[0].files_socket)}
    with ExitStack() as stack:
        member = Member(stack, [tmp_path / "bin/python"], config)
        assert member.leader() is None
        assert member("acquire")
        assert member.leader() == "a"


def random_call(random, number, is_leader):
    name = random.choice("abc")
    calls = [
        ["acquire"],
        ["touch", {"conn_url": "postgres://h/postgres", "xlog_location": number}],
        ["initialize", random.random() < 0.7, random.choice(["", str(number)])],
        ["configure", {"number": number, "text": "é"}],
        ["failover", *random.choice([("", ""), ("a", name)])],
        ["sync", name],
        ["history", [[1, number, "no recovery target specified"]]],
        random.choice([["cancel"], ["unsync"], ["unsync"], ["take"], ["delete"]]),
    ]
    if is_leader:
        slots, failsafe = random.choice([None, {"slot": number}]), random.choice([None, {name: "http://h:8008"}])
        calls += [["update", number, slots, failsafe]] * 3 + [["resign", random.choice([None, number])]]
    return random.choice(calls)


def test_generated_calls_have_the_same_effect_as_on_etcd(start, etcd):
    random, long = Random(0), {"ttl": 600, "retry_timeout": 20}
    ours = {name: start(name, node % 3, patronictl=name == "z", **long) for node, name in enumerate("abcz")}
    # As patronictl, the driver for etcd reads from etcd and not from a cache that lags behind.
    theirs = {name: start(name, patroni="pypi", patronictl=True, **long, **etcd) for name in ours}
    state, results = ours["z"]("read"), set()
    for number in range(1, 250):
        name = random.choice("abc")
        call = random_call(random, number, (state["leader"] or [None])[0] == name)
        # Otherwise a conditional write uses an outdated version.
        if call[0] in ("update", "resign", "touch") or random.random() < 0.5:
            assert ours[name]("read") == theirs[name]("read") == state
        result = ours[name](*call)
        assert result == theirs[name](*call), (number, name, call)
        results.add((call[0], result))
        state = ours["z"]("read")
        assert state == theirs["z"]("read"), (number, name, call)
    assert {(call, result) for call in ("acquire", "configure", "sync") for result in (True, False)} <= results


def test_one_of_several_members_wins_each_race(start):
    members = [start(name, node, retry_timeout=20, ttl=60) for node, name in enumerate("abc")]
    with ThreadPoolExecutor() as pool:
        for _ in range(20):
            for call in ("initialize", "acquire"):
                assert sorted(pool.map(lambda member, call=call: member(call), members)) == [False, False, True]
            assert members[0]("delete")


def freeze(member):
    member.process.send_signal(signal.SIGSTOP)


FAULTS = {
    "idle loop": lambda cluster, member: None,
    "frozen": lambda cluster, member: freeze(member),
    "killed": lambda cluster, member: member.process.kill(),
    "cut off": lambda cluster, member: cluster.partition([cluster.nodes[0]]),
    "store restarted": lambda cluster, member: (cluster.nodes[0].store.kill(), cluster.nodes[0].store.start()),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_the_leader_key_lasts_for_its_ttl_and_no_longer(cluster, start, fault):
    # The leader's ttl counts, not the observer's.
    leader, standby = start("a", 0), start("b", 1, ttl=1, retry_timeout=20)
    assert leader("acquire")
    assert leader.leader() == "a"
    time.sleep(1)
    renewed_at = time.monotonic()
    assert leader("update")
    assert standby("watch", 5)
    FAULTS[fault](cluster, leader)
    assert standby("watch", 30)
    assert time.monotonic() - renewed_at >= TTL_S
    assert standby("acquire")


def test_a_leader_key_expires_although_the_member_key_is_renewed(start):
    leader = start("a")
    assert leader("acquire")
    assert wait_until(lambda: leader("touch", {}) and leader.leader() is None, 30, 0.2)
    assert "a" in leader("read")["members"]


def test_keys_expire_without_any_member(start):
    leader, patronictl = start("a"), start("ctl", 1, patronictl=True)
    began = time.monotonic()
    assert leader("acquire")
    assert leader("touch", {})
    leader.process.kill()
    assert wait_until(lambda: not patronictl("read")["members"], 30, 0.2)
    assert time.monotonic() - began >= TTL_S
    assert patronictl.leader() is None


def test_a_leader_keeps_its_key_through_restarts_and_a_new_ttl(cluster, start):
    settings, node = {"ttl": 15, "retry_timeout": 15}, cluster.nodes[0]
    old, standby = start("a", **settings), start("b", 1, **settings)
    assert old("acquire")
    assert standby("watch", 5)
    old.process.kill()
    leader = start("a", **settings)
    assert leader("update")
    for process in (node.store, node.daemon):
        process.kill()
        process.start()
        assert leader("update") is True
    leader("set_ttl", 600)
    assert leader("update")
    assert not standby("watch", 17), "the key vanished with an earlier lease"
    assert standby.leader() == "a"


def test_no_start_withdraws_the_synchronous_standby(start):
    assert start("a")("sync", "b")
    for member in (start("b"), start("a", patronictl=True), start("a")):
        assert member("read")["sync"] == ["a", "b"]


def test_a_deposed_leader_cannot_renew_or_remove_the_key(start):
    old, new = start("a", ttl=60), start("b", 1, ttl=60)
    assert old("acquire")
    assert old.leader() == "a"
    assert new("take")
    assert old("update") is False
    assert old("resign") is False
    assert old.leader() == "b"


@pytest.mark.parametrize("fault", ["cut off", "store frozen", "store down"])
def test_calls_fail_within_retry_timeout_without_the_store(cluster, start, fault):
    leader, store = start("a", ttl=60, retry_timeout=1), cluster.nodes[0].store
    assert leader("acquire")
    assert leader.leader() == "a"
    with ExitStack() as stack:
        if fault == "cut off":
            cluster.partition([cluster.nodes[0]])
            cluster.wait()
        else:
            (store.pause if fault == "store frozen" else store.kill)()
            stack.callback(store.resume if fault == "store frozen" else store.start)
        for call in (["update"], ["acquire"], ["read"], ["touch", {}], ["sync", "b"], ["initialize"], ["resign"]):
            began = time.monotonic()
            assert leader(*call) == ("DCSError" if call[0] in ("update", "acquire", "read") else False)
            # Less than twice the limit, which leaves room for a busy machine.
            assert time.monotonic() - began < 1.9, call


def test_a_cycle_of_failing_calls_ends_before_the_key_expires(cluster, start):
    leader, store = start("a", ttl=12, retry_timeout=5), cluster.nodes[0].store
    began = time.monotonic()
    assert leader("acquire")
    store.pause()
    try:
        assert [leader("sync", "b"), leader("touch", {}), leader("read")] == [False, False, "DCSError"]
        assert time.monotonic() - began < 12
    finally:
        store.resume()


def test_a_change_of_the_configuration_wakes_the_members(start):
    member, patronictl = start("a"), start("ctl", 1, patronictl=True)
    assert patronictl("history", [])
    assert not member("watch", 1)
    assert patronictl("configure", {"pause": True})
    assert member("watch", 10)


def test_the_coordinator_of_citus_sees_all_groups(start):
    members = [start(name, citus={"group": group, "database": "citus"}, ttl=60) for group, name in enumerate("abc")]
    assert all(member("acquire") for member in members)
    seen = members[0]("read")
    assert seen["leader"][0] == "a"
    assert {group: one["leader"][0] for group, one in seen["workers"].items()} == {"1": "b", "2": "c"}
    assert not members[1]("read")["workers"]


def test_a_missing_namespace_is_reported_with_its_remedy(start, capfd):
    assert start("a", namespace="/missing/deep")("acquire") == "DCSError"
    assert "totemctl files mkdir -p /missing/deep" in capfd.readouterr().err


@pytest.mark.parametrize("data", [b"", b"\xff", b"[]", b'{"name": 1, "ttl": "x"}', b"7"])
def test_a_damaged_leader_key_is_not_taken_for_a_free_one(cluster, start, data):
    member = start("a")
    assert member("initialize")
    with open_files(cluster.nodes[0].files_socket) as files:
        for key in ("leader", "status", "failsafe"):
            files.put(f"{start.directory}/{key}", data)
    assert member.leader() not in (None, "a")
    assert member("acquire") is False
