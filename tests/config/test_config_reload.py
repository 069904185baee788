"""Configuration reload: which changes are applied, deferred or rejected."""

import re
from collections.abc import Callable

import pytest

from totemd.config import Configuration, ReloadPlan, compare
from totemd.config.reload import takes_effect
from totemd.errors import ConfigError

Load = Callable[..., Configuration]
Conf = Callable[..., str]
TOTEM = "transport: udp\ncluster_name: test"


@pytest.mark.parametrize(
    ("key", "effective"),
    [
        ("totem.token", True),
        ("totem.transport", False),
        ("totem.cluster_name", False),
        ("totem.config_version", True),
        ("totem.netmtu", False),
        ("totem.interface.0.mcastport", False),
        ("nodelist.node.12.name", True),
        ("nodelist.node.12.ring0_addr", True),
        ("quorum.expected_votes", True),
        ("quorum.two_node", True),
        ("quorum.wait_for_all", False),
        ("quorum.auto_tie_breaker", False),
        ("quorum.provider", False),
        ("logging.logger_subsys.CPG.debug", True),
        ("logging.debug", True),
        ("system.state_dir", False),
        ("uidgid.config.uid.5", True),
        ("readers.uid", True),
        ("somebody.elses.key", True),
    ],
)
def test_which_keys_take_effect(key: str, effective: bool) -> None:
    assert takes_effect(key) is effective


def test_nothing_changed(load_conf: Load, conf: Conf) -> None:
    plan = compare(load_conf(conf()), load_conf(conf()))
    assert plan.accepted
    assert (plan.effective, plan.kept, plan.added, plan.removed, plan.warnings) == ((), (), (), (), ())
    assert plan.configuration == load_conf(conf())


def test_timeouts_and_log_level_take_effect(load_conf: Load, conf: Conf) -> None:
    new = load_conf(conf(totem=f"{TOTEM}\ntoken: 5000", rest="logging {\ndebug: on\n}"))
    plan = compare(load_conf(conf()), new)
    assert plan.accepted
    assert [str(change) for change in plan.effective] == [
        "logging.debug: (default) -> on",
        "runtime.config.totem.consensus: 4380 -> 6780",
        "runtime.config.totem.hold: 685 -> 1066",
        "runtime.config.totem.token: 3650 -> 5650",
        "runtime.config.totem.token_retransmit: 869 -> 1345",
        "totem.token: (default) -> 5000",
    ]
    assert plan.configuration.totem.token_timeout_s == 5.65
    assert plan.configuration.logging.level == "debug"


def test_startup_only_settings_are_kept(load_conf: Load, conf: Conf) -> None:
    new = load_conf(
        conf(
            totem="transport: udpu\ncluster_name: other\nnetmtu: 9000\nblock_unlisted_ips: no",
            interface="mcastport: 6000",
            rest="system {\nstate_dir: /new\n}",
        )
    )
    old = load_conf(conf())
    plan = compare(old, new)
    assert plan.accepted
    kept = {change.key for change in plan.kept}
    assert kept == {
        "totem.transport",
        "totem.cluster_name",
        "totem.netmtu",
        "totem.interface.0.mcastport",
        "totem.interface.0.mcastaddr",
        "system.state_dir",
    }
    now = plan.configuration
    assert (now.cluster_name, now.system, now.totem.netmtu_bytes) == ("test", old.system, 1500)
    assert (now.transport.kind, now.transport.port) == (old.transport.kind, 5405)
    assert not now.transport.block_unlisted_ips
    assert now.entries["totem.transport"] == old.entries["totem.transport"]
    assert "system.state_dir" not in now.entries
    (transport,) = [warning for warning in plan.warnings if warning.key == "totem.transport"]
    assert transport.line == 3
    assert "udp stays in effect until all nodes restart together. Stop the daemons of all nodes" in transport.text


def test_pending_restart_keys_are_tracked_until_the_file_is_reverted(load_conf: Load, conf: Conf) -> None:
    old = load_conf(conf(rest="system {\nstate_dir: /old\n}"))
    new = load_conf(conf(totem="transport: udp\ncluster_name: other", interface="mcastport: 6000"))
    now = compare(old, new).configuration
    together = ("totem.cluster_name", "totem.interface.0.mcastport")
    assert now.after_restart == ("system.state_dir", *together)
    assert now.all_at_once == together
    again = compare(now, new).configuration
    assert (again.after_restart, again.all_at_once) == (now.after_restart, together)
    assert compare(again, old).configuration.after_restart == ()


def test_nodes_are_added_and_removed(load_conf: Load, conf: Conf) -> None:
    plan = compare(load_conf(conf(count=3)), load_conf(conf(count=4)))
    assert plan.accepted
    assert [node.nodeid for node in plan.added] == [4]
    assert plan.configuration.quorum.expected_votes == 4
    assert plan.configuration.totem.token_timeout_s == 4.3
    plan = compare(load_conf(conf(count=4)), load_conf(conf(count=2)))
    assert [node.nodeid for node in plan.removed] == [3, 4]


def test_an_address_may_be_written_differently_but_not_change(load_conf: Load, conf: Conf) -> None:
    text = conf(count=2)
    old = load_conf(text)
    assert compare(old, load_conf(text.replace("10.0.0.2", "beta"))).accepted
    plan = compare(old, load_conf(text.replace("10.0.0.2", "10.0.0.9")))
    assert not plan.accepted
    (error,) = plan.errors
    assert error.key == "nodelist.node.1.ring0_addr"
    assert text.split("\n")[error.line - 1] == "ring0_addr: 10.0.0.2"
    assert "from 10.0.0.2 to 10.0.0.9" in error.text


def test_a_running_node_cannot_change_its_id(load_conf: Load, conf: Conf) -> None:
    text = conf(count=3)
    edited = text.replace("nodeid: 1", "nodeid: 7")
    for local, who in (("10.0.0.1", "this node"), ("10.0.0.2", r"node n1 \(10\.0\.0\.1\)")):
        old, new = (load_conf(file, local=[local]) for file in (text, edited))
        for members in (None, (1, 2, 3)):
            (error,) = compare(old, new, members).errors
            assert error.key == "nodelist.node.0.nodeid"
            assert edited.split("\n")[error.line - 1] == "nodeid: 7"
            assert re.match(f"the id of {who} is 1 and would become 7, .*stop the daemon", error.text)


def test_a_node_that_is_off_may_get_another_id(load_conf: Load, conf: Conf) -> None:
    text = conf(count=3)
    old, new = load_conf(text), load_conf(text.replace("nodeid: 3", "nodeid: 9"))
    plan = compare(old, new, (1, 2))
    assert plan.accepted
    assert ([node.nodeid for node in plan.removed], [node.nodeid for node in plan.added]) == ([3], [9])


def test_nodes_do_not_swap_their_ids(load_conf: Load, conf: Conf) -> None:
    text = conf(count=3)
    swapped = text.replace("nodeid: 3", "nodeid: 0").replace("nodeid: 2", "nodeid: 3").replace("nodeid: 0", "nodeid: 2")
    old, new = load_conf(text), load_conf(swapped)
    assert [error.key for error in compare(old, new, (1, 2, 3)).errors] == [
        "nodelist.node.1.nodeid",
        "nodelist.node.2.nodeid",
    ]
    assert {error.key for error in compare(old, new, (1,)).errors} == {
        "nodelist.node.1.ring0_addr",
        "nodelist.node.2.ring0_addr",
    }


def test_votes_change_at_run_time(load_conf: Load, conf: Conf) -> None:
    text = conf(count=2, quorum="provider: corosync_votequorum\ntwo_node: 1")
    plan = compare(load_conf(conf(count=2)), load_conf(text.replace("name: n1", "name: n1\nquorum_votes: 3")))
    assert plan.accepted
    quorum = plan.configuration.quorum
    assert (quorum.votes, quorum.expected_votes, quorum.two_node, quorum.wait_for_all) == (3, 4, True, True)


def _quorum_change(load_conf: Load, conf: Conf, old: str, new: str, counts: tuple[int, int] = (2, 2)) -> ReloadPlan:
    first, second = (
        load_conf(conf(count=count, quorum=f"provider: corosync_votequorum\n{text}"))
        for count, text in zip(counts, (old, new), strict=True)
    )
    return compare(first, second)


def test_a_kept_tie_breaker_still_excludes_two_node(load_conf: Load, conf: Conf) -> None:
    plan = _quorum_change(load_conf, conf, "auto_tie_breaker: 1", "two_node: 1")
    assert [change.key for change in plan.kept] == ["quorum.auto_tie_breaker"]
    quorum = plan.configuration.quorum
    assert quorum.tie_breaker.name == "LOWEST"
    assert not quorum.two_node
    assert {"quorum.auto_tie_breaker", "quorum.two_node"} == {warning.key for warning in plan.warnings}


def test_a_new_tie_breaker_needs_a_restart_and_two_node_stays(load_conf: Load, conf: Conf) -> None:
    plan = _quorum_change(load_conf, conf, "two_node: 1", "two_node: 1\nauto_tie_breaker: 1")
    assert plan.configuration.quorum.two_node
    assert plan.configuration.quorum.tie_breaker.name == "NONE"


def test_kept_options_that_contradict_the_new_nodelist_are_ignored(load_conf: Load, conf: Conf) -> None:
    options = "auto_tie_breaker: 1\nlast_man_standing: 1"
    plan = _quorum_change(load_conf, conf, options, f"{options}\nwait_for_all: 1", (2, 3))
    assert plan.accepted
    quorum = plan.configuration.quorum
    assert (quorum.tie_breaker.name, quorum.last_man_standing, quorum.expected_votes) == ("NONE", True, 3)
    assert any("cannot be restarted with this file" in warning.text for warning in plan.warnings)


DEVICE = "device {\nmodel: net\nvotes: 1\n}\n"


@pytest.mark.parametrize(
    ("start", "then", "device", "two_node", "expected"),
    [
        ("two_node: 1", f"two_node: 1\n{DEVICE}", None, True, 3),
        (DEVICE, f"two_node: 1\n{DEVICE}", "net", False, 3),
        ("last_man_standing: 1", f"last_man_standing: 1\n{DEVICE}", None, False, 3),
        ("", f"last_man_standing: 1\n{DEVICE}", "net", False, 3),
        ("", "expected_votes: 4\ndevice {\nmodel: net\n}\n", None, False, 4),
    ],
)
def test_startup_only_errors_are_warnings_on_reload(
    load_conf: Load, conf: Conf, start: str, then: str, device: str | None, two_node: bool, expected: int
) -> None:
    provider = "provider: corosync_votequorum\n"
    old, text = load_conf(conf(count=2, quorum=provider + start)), conf(count=2, quorum=provider + then)
    with pytest.raises(ConfigError):
        load_conf(text)
    plan = compare(old, load_conf(text, running_at="10.0.0.1"))
    assert plan.accepted
    quorum = plan.configuration.quorum
    assert (quorum.device_model, quorum.two_node, quorum.expected_votes) == (device, two_node, expected)
    assert sum("cannot be restarted with this file" in warning.text for warning in plan.warnings) == 1


def test_an_older_version_is_a_warning(load_conf: Load, conf: Conf) -> None:
    old = load_conf(conf(totem=f"{TOTEM}\nconfig_version: 5"))
    plan = compare(old, load_conf(conf(totem=f"{TOTEM}\nconfig_version: 4")))
    assert plan.configuration.config_version == 4
    assert [warning.key for warning in plan.warnings] == ["totem.config_version"]


def test_a_warning_is_not_repeated_on_reload(load_conf: Load, conf: Conf) -> None:
    old, new = load_conf(conf()), load_conf(conf(totem=f"{TOTEM}\ntokn: 2000"))
    (warning,) = compare(old, new).warnings
    assert (warning.key, warning.line) == ("totem.tokn", 5)
    assert compare(new, load_conf(conf(totem=f"\n{TOTEM}\ntokn: 2000"))).warnings == ()


def test_the_tie_breaker_node_may_be_removed(load_conf: Load, conf: Conf) -> None:
    options = "auto_tie_breaker: 1\nauto_tie_breaker_node: 4 1\nwait_for_all: 1"
    plan = _quorum_change(load_conf, conf, options, options, (4, 3))
    assert plan.accepted
    assert plan.configuration.quorum.expected_votes == 3
    assert [warning.key for warning in plan.warnings] == ["quorum.auto_tie_breaker_node"]


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize(
    ("start", "then", "waits"),
    [
        ("", "two_node: 1", True),
        ("two_node: 1", "", False),
        ("two_node: 1", "wait_for_all: 1", False),
        ("wait_for_all: 1", "", True),
        ("wait_for_all: 1\ntwo_node: 1", "two_node: 1\nwait_for_all: 0", True),
        ("wait_for_all: 0", "two_node: 1", False),
    ],
)
def test_wait_for_all_keeps_its_startup_value_or_follows_two_node(
    load_conf: Load, conf: Conf, count: int, start: str, then: str, waits: bool
) -> None:
    assert _quorum_change(load_conf, conf, start, then, (count, count)).configuration.quorum.wait_for_all is waits
