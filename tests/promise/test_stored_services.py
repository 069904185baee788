"""Services, API tokens and a witness of a release survive an upgrade, and the downgrade to the previous one."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from runners import Site, released_site

from kept_answers import Kept
from managed import check_equal, cluster_with_files, start_all, start_stores, stop_all, switches
from totemd.client import open_files
from totemd_lab.loopback import Witness, retry_until, wait_for_state
from totemd_lab.released import FOURTH_RELEASE, PRESENT, PREVIOUS_RELEASE, RELEASES, Installed
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

outside_the_gate = pytest.mark.parametrize(
    "release_with_services", RELEASES[2:], indirect=True, ids=lambda commit: commit[:7]
)
"""For slow tests: the same releases, without the marker that the fixture gives the last one."""

from_the_previous_release = pytest.mark.parametrize(
    "release_with_services", [PREVIOUS_RELEASE], indirect=True, ids=lambda commit: commit[:7]
)

EVERY_SETTING = (
    "--unit srv-db.mount --unit db@main.service --unit db.socket --unit db.timer --unit db.path "
    "--address 192.0.2.11/24 --address 2001:db8::11/64 --interface eth1 --check tcp://127.0.0.1:5432 "
    "--prefer ling,hake --allow hake,ling --failback --grace 60 --stop-timeout 4.5 --watchdog 10"
)


@pytest.fixture
def released(release_with_services: Installed) -> Installed:
    return release_with_services


@pytest.fixture
def site(released: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with released_site(tmp_path_factory.mktemp("v"), released) as site:
        yield site


@outside_the_gate
def test_services_and_tokens_open_in_the_other_version(site: Site, released: Installed) -> None:
    """All nodes are stopped before the version changes, so that everything comes from their disks."""
    cluster, listings = site.cluster, ("service list", "token list")
    for old, new, label in switches(released):
        site.ask(
            old,
            f"token create {label} --role operator --ttl 90d",
            f"token create {label}-revoked --role admin",
            f"token revoke {label}-revoked",
            f"service add db-{label} {EVERY_SETTING}",
            f"service add idle-{label} --unit {label} --allow hake --grace 60",
            f"service stop idle-{label}",
            "cluster drain tope",
            "service maintenance on",
        )
        site.close()
        wait_for("the runners are gone", lambda: site.connected() == 0, 20)
        before = site.ask(old, *listings)
        db = before[0]["services"][0]
        assert (db["node"], before[0]["drained"], before[0]["maintenance"]) == ("ling", [3], True)
        stop_all(cluster, new)

        start_all(cluster, new)
        now = site.ask(new, *listings)
        earlier, present = (before, now) if new == PRESENT else (now, before)
        assert Kept(free=("reason", "no_takeover", "problem")).missing(earlier, present) == []
        assert now[0]["invalid"] == {}

        site.start_runners(new)
        site.ask(new, "service maintenance off")
        wait_for("the owner starts it again", lambda name=db["name"]: site.starts(name) == ["ling", "ling"], 30)
        assert site.starts(f"idle-{label}") == ["hake"]
        site.ask(new, f"service start idle-{label}", f"service remove idle-{label}", f"service remove db-{label}")
        assert site.starts(f"idle-{label}") == ["hake", "hake"]
        site.ask(new, "cluster undrain tope")


@pytest.mark.gate
@from_the_previous_release
def test_a_service_has_one_owner_during_a_rolling_upgrade_and_downgrade(site: Site, released: Installed) -> None:
    """Each node is drained, restarted and given the service back, so that owners of both versions follow each other."""
    site.ask(released, "service add web --unit nginx --prefer hake,ling,tope --grace 60")
    for old, new in ((released, PRESENT), (PRESENT, released)):
        for index, node in enumerate(site.cluster.nodes):
            site.ask(old, f"service move web {node.name}", f"cluster drain {node.name}")
            before = site.starts("web")
            assert before[-2] == node.name != before[-1]
            site.restart(index, new)
            site.ask(new, f"cluster undrain {node.name}", f"service move web {node.name}")
            assert site.starts("web") == [*before, node.name]


@outside_the_gate
def test_an_upgraded_store_guards_owner_records_but_admits_released_commands(site: Site, released: Installed) -> None:
    site.restart_all(PRESENT)
    add = "service add web --unit nginx --prefer hake --grace 60"
    if released.commit == FOURTH_RELEASE:
        # Its preview asks through files, which only runners up to 0.5.0 answer.
        (refusal,) = site.run(released, add)
        assert refusal.status == 1
        add += " --force"
    site.ask(released, add, "service move web hake")
    (removal,) = site.run(released, "files rm /totemd-services/owners/web")
    assert removal.status == 1
    site.ask(released, "service move web ling", "service move web hake", "service remove web")
    assert site.starts("web")[-3:] == ["hake", "ling", "hake"]
    (verified,) = site.ask(PRESENT, "files verify")
    assert verified["equal"]


@from_the_previous_release
@pytest.mark.parametrize("owner", ["released", "present"])
def test_a_runner_takes_over_from_a_dead_one_of_the_other_version(site: Site, released: Installed, owner: str) -> None:
    site.restart(1 if owner == "present" else 2, PRESENT)
    site.ask(released, "service add web --unit nginx --allow ling,tope --prefer ling --grace 5")
    site.kill_runner(1)
    wait_for("the takeover", lambda: site.starts("web") == ["ling", "tope"], 60)


@from_the_previous_release
def test_a_rename_by_stop_and_apply_starts_the_service_during_a_rolling_upgrade(site: Site, tmp_path: Path) -> None:
    site.restart(0, PRESENT)
    site.ask(PRESENT, "service add web --unit nginx --prefer ling --grace 60")
    path = tmp_path / "services.toml"
    path.write_text('[service.www]\nunit = "nginx"\nprefer = "tope"\ngrace = 60\n')
    (refusal,) = site.run(PRESENT, f"service apply {path} --prune")
    assert refusal.status == 1
    site.ask(PRESENT, "service stop web", f"service apply {path} --prune")
    assert (site.starts("web"), site.starts("www")) == (["ling"], ["tope"])


@from_the_previous_release
def test_a_service_with_named_payloads_runs_and_moves_after_a_downgrade(site: Site, released: Installed) -> None:
    site.restart_all(PRESENT)
    site.ask(PRESENT, "service add web --unit nginx --payload docker:web --prefer ling --grace 60")
    site.restart(2, released)
    site.ask(PRESENT, "service move web tope")
    site.ask(released, "service move web hake")
    assert site.starts("web") == ["ling", "tope", "hake"]


def test_a_witness_remembers_which_node_is_stale(released: Installed, tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("w")
    with (
        cluster_with_files(directory, released, "hake", "ling") as cluster,
        Witness(directory, python=released.python) as witness,
    ):
        hake, ling = cluster.nodes
        witness.enrol(hake.socket, ling.socket)
        for _, new, label in switches(released):
            path = f"/{label}"
            retry_until(
                "the files are covered", lambda: all(one.status()["witness"] == "ready" for one in cluster.stores)
            )
            cluster.stores[1].stop_cleanly()
            ling.stop()
            with open_files(cluster.stores[0].socket) as files:
                retry_until("hake writes with the witness's vote", lambda path=path: files.put(path, b"alone"))
            stop_all(cluster, new)
            before = json.loads(witness.ctl("status", "--json"))
            (record,) = before["clusters"]
            assert {node["name"]: node["current"] for node in record["nodes"]} == {"hake": True, "ling": False}
            witness.kill()

            witness.python = hake.python = ling.python = new.python
            witness.start()
            now = json.loads(witness.ctl("status", "--json"))
            earlier, present = (before, now) if new == PRESENT else (now, before)
            assert Kept(free=("version",), optional=("connected_from",)).missing(earlier, present) == []
            ling.start()
            wait_for_state("stale", ling.socket)
            assert not ling.status()["quorate"]
            hake.start()
            start_stores(cluster.stores, new)
            wait_for_state("ready", hake.socket, ling.socket)
            check_equal(cluster.stores)
            with open_files(cluster.stores[1].socket) as files:
                assert files.get(path).data == b"alone"
