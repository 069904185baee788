"""OWN-42: with which account compose is asked, and which project a start is taken to be for."""

import grp
import os
import pwd

import pytest
from test_ha_supervisors import SHOP, UNIT, confirmed, host, unit_of

from totemd.ha.runner.supervisors.proposals import propose

__all__ = ["host"]


@pytest.mark.parametrize(
    ("command", "directory", "files", "is_pinned"),
    [
        ("docker-compose", "shop", {}, False),
        ("docker-compose", "Sh.op", {}, False),
        ("docker-compose", "store", {}, True),
        ("docker-compose -p store", "shop", {}, True),
        ("docker-compose --project-name=Shop", "store", {}, False),
        ("env COMPOSE_PROJECT_NAME=store docker-compose", "shop", {}, True),
        ("docker-compose", "shop", {"shop/.env": "COMPOSE_PROJECT_NAME=store"}, True),
        ("docker-compose", "data", {"data/.env": 'COMPOSE_PROJECT_NAME="shop" # and its volumes'}, False),
        ("docker-compose -p shop", "data", {"data/.env": "COMPOSE_PROJECT_NAME=store"}, False),
        ("docker-compose --env-file live", "shop", {"shop/live": "COMPOSE_PROJECT_NAME=store"}, True),
        ("docker-compose -f ../store/a.yml", "shop", {"store/a.yml": ""}, True),
        ("docker-compose -f ../shop/a.yml", "store", {"shop/a.yml": ""}, False),
        ("docker-compose --project-directory ../store", "shop", {"store/a.yml": ""}, True),
    ],
)
def test_a_start_of_compose_1_is_pinned_only_after_a_rename(host, command, directory, files, is_pinned):
    for name, text in files.items():
        host.write(name, text)
    unit = unit_of(f"{command} up -d", **host.compose(SHOP, directory=directory))
    supervised = host.manage(unit, stored=confirmed("compose:shop/db"))
    supervised.begin_start([UNIT])
    assert bool(supervised.unrecorded_pins()) == is_pinned


def ids_of_question(**account):
    """Return the user, the group and all groups with which a program is run in place of compose."""
    (composition,) = propose(unit_of("docker-compose up", **account)).questions
    composition.question = composition.question._replace(words=("sh", "-c", "id -u; id -g; id -G"))
    return [set(map(int, line.split())) for line in composition._ask("config").splitlines()]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its groups")
def test_compose_is_asked_with_the_groups_of_the_unit():
    nobody = pwd.getpwnam("nobody")
    daemon = grp.getgrnam("daemon").gr_gid
    more = {"SupplementaryGroups": ["daemon", "4711"]}
    assert ids_of_question(User="nobody", **more) == [{nobody.pw_uid}, {nobody.pw_gid}, {nobody.pw_gid, daemon, 4711}]
    assert ids_of_question(User="nobody", Group="daemon") == [{nobody.pw_uid}, {daemon}, {daemon}]
    assert ids_of_question(Group="daemon") == [{0}, {daemon}, {daemon}]
    assert not ids_of_question(User="nobody", Group="no-such-group")
