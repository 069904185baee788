"""Runners of the previous release and of this one hand services to each other."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from runners import Site, released_site

from totemd_lab.released import PRESENT, Installed
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


@pytest.fixture
def site(previous_release: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with released_site(tmp_path_factory.mktemp("v"), previous_release) as site:
        yield site


def test_a_service_moves_between_all_pairs_of_versions(site: Site, previous_release: Installed) -> None:
    """Each node is drained, restarted and given the service back. Both versions give the commands."""
    site.ask(previous_release, "service add web --unit nginx --payload docker:web --prefer hake,ling,tope --grace 60")
    for index, new in ((0, PRESENT), (1, PRESENT), (0, previous_release), (2, PRESENT), (0, PRESENT)):
        name = site.cluster.nodes[index].name
        site.ask(previous_release, f"service move web {name}", f"node drain {name}")
        before = site.starts("web")
        assert before[-2] == name != before[-1]
        site.restart(index, new)
        site.ask(PRESENT, f"node undrain {name}", f"service move web {name}")
        assert site.starts("web") == [*before, name]


def test_an_upgraded_store_guards_owner_records_but_admits_released_commands(
    site: Site, previous_release: Installed
) -> None:
    for index in range(3):
        site.restart(index, PRESENT)
    site.ask(previous_release, "service add web --unit nginx --prefer hake --grace 60", "service move web hake")
    (removal,) = site.run(previous_release, "files rm /totemd-services/owners/web")
    assert removal.status == 1
    site.ask(previous_release, "service move web ling", "service move web hake", "service remove web")
    assert site.starts("web")[-3:] == ["hake", "ling", "hake"]
    (verified,) = site.ask(PRESENT, "files verify")
    assert verified["equal"]


@pytest.mark.parametrize("owner", ["released", "present"])
def test_a_runner_takes_over_from_a_dead_one_of_the_other_version(
    site: Site, previous_release: Installed, owner: str
) -> None:
    site.restart(1 if owner == "present" else 2, PRESENT)
    site.ask(previous_release, "service add web --unit nginx --allow ling,tope --prefer ling --grace 5")
    site.kill_runner(1)
    wait_for("the takeover", lambda: site.starts("web") == ["ling", "tope"], 60)


def test_a_rename_starts_the_service_during_a_rolling_upgrade(site: Site, tmp_path: Path) -> None:
    site.restart(0, PRESENT)
    site.ask(PRESENT, "service add web --unit nginx --prefer ling --grace 60")
    path = tmp_path / "services.toml"
    path.write_text('[service.www]\nunit = "nginx"\nprefer = "tope"\ngrace = 60\n')
    site.ask(PRESENT, f"service apply {path} --prune")
    assert (site.starts("web"), site.starts("www")) == (["ling"], ["tope"])
