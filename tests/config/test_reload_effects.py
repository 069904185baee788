"""Every setting that claims to take effect at a reload does so, by a reload and by a change of a managed cluster.

An observation measures what a ring does, never what it says about its settings. It is made three times: on a ring that
keeps the old value, on one that has started with the new value, and on one that got it while running.
"""

import hmac
import re
import syslog
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from totemd.config.directives import SCHEMA
from totemd.config.schema import Reload, Status
from totemd.errors import ServiceError
from totemd.host import logs
from totemd.ipc.native.access import Credentials, Level
from totemd.totem.membership.state import State
from totemd.wire.packets import HoldCancel, PacketType, encode_hold_cancel
from worlds.detector_world import cut_off, form_anew, went_on_without
from worlds.reloading_world import ReloadingWorld

TESTS = Path(__file__).parents[1]
USER = 4321
OLD_KEY = "o" * 200
NEW_KEY = "n" * 200

# What the ring does


def count(packets, kind, source=None):
    return sum(sent.data[3] == kind and source in (None, sent.source) for sent in packets)


def reconnect(world):
    world.network.blocked = frozenset()
    world.loses = lambda sent: False


def failover_s(world):
    cut_off(world, 3)
    return world.time_until(lambda: went_on_without(world, 3), 20)


def token_copies(world):
    cut_off(world, 3)
    return count(world.watch(0.9), PacketType.ORF_TOKEN, 3)


def idle_tokens(world):
    world.run(1)
    return count(world.watch(2), PacketType.ORF_TOKEN)


def tokens_after_a_message(world):
    world.send(2)
    return count(world.watch(1), PacketType.ORF_TOKEN)


def joins(world):
    cut_off(world, 3)
    return count(world.watch(2), PacketType.JOIN, 3)


def ring_forming_s(world):
    ring = world.lives[1].node.ring
    before = ring.ring
    form_anew(world, 1)
    return world.time_until(lambda: ring.ring != before and ring.state is State.OPERATIONAL)


def merge_detects(world):
    return count(world.watch(4), PacketType.MERGE_DETECT)


def until_gather_s(world):
    return world.time_until(lambda: any(life.node.ring.state is State.GATHER for life in world.living), 3)


def token_loss_s(world):
    world.send(2)
    world.run(0.01)
    cut_off(world, 3)
    return until_gather_s(world)


def deafen(world):
    """Make node 3 miss a message, and all its retransmissions."""
    world.loses = lambda sent: sent.target == 3 and sent.data[3] == PacketType.MCAST
    world.send(2)


def deaf_member_s(world):
    deafen(world)
    return until_gather_s(world)


def tokens_beside_a_deaf_member(world):
    deafen(world)
    return count(world.watch(0.5), PacketType.ORF_TOKEN)


def visits_until_a_repair(world):
    # After a slow rotation, such as one with a rest, a member asks sooner.
    world.send(2)
    world.run(0.1)
    copies = []

    def loses_the_first(sent):
        if sent.target == 3 and sent.data[3] == PacketType.MCAST:
            copies.append(len(world.sent))
            return len(copies) == 1
        return False

    world.loses = loses_the_first
    world.send(2)
    world.run(1)
    return count(world.sent[copies[0] : copies[1]], PacketType.ORF_TOKEN, 3)


def longest_burst(world):
    world.send(2, 1400, count=100)
    kinds = bytes(sent.data[3] for sent in world.watch(1) if (sent.source, sent.target) == (2, 3))
    return max(burst.count(PacketType.MCAST) for burst in kinds.split(bytes([PacketType.ORF_TOKEN])))


def warnings_in_an_outage(world):
    world.logged.clear()
    cut_off(world, 3)
    world.run(0.6)
    return sum(line.level == "warning" for line in world.logged)


def packets_from_an_unlisted_address(world):
    life = world.lives[1]
    ring = life.node.ring
    before = ring.stats.token_hold_cancel_rx
    datagram = encode_hold_cancel(HoldCancel(2, ring.ring)), "10.9.9.9"
    life.call(lambda: life.node.receive_datagrams([datagram], life.host.clock(world.now)))
    world.run(0.01)
    return ring.stats.token_hold_cancel_rx - before


def uses_a_sequencer(world):
    first = len(world.sent)
    for _ in range(10):
        world.send(2)
        world.run(0.1)
    return count(world.sent[first:], PacketType.SUBMISSION) > 0


def absence_after_repeated_outages_s(world):
    for _ in range(3):
        failover_s(world)
        reconnect(world)
        absent_s = world.time_until(world.whole, 60)
        world.run(1)
    return absent_s


def an_outdated_node_stays(world):
    world.crash(3)
    world.text = re.sub(r"config_version: \d+", "config_version: 1", world.text)
    world.start(3)
    world.run(5)
    return world.lives[3].alive


def admits_node_4(world):
    if world.lives[1].node.configuration.node(4) is None:
        world.text = with_node_4(world.text)
    world.start(4)
    return world.run(5, lambda: 4 in world.lives[1].node.ring.members)


def with_node_4(text):
    return text.replace("nodelist {\n", "nodelist {\nnode {\n ring0_addr: 10.0.0.4\n nodeid: 4\n}\n")


def names_node_2_hake(world):
    return "hake" in [member["name"] for member in world.lives[1].node.status()["members"]]


def quorate_without(*lost):
    def measure(world):
        for nodeid in lost:
            world.crash(nodeid)
        world.run(5)
        return world.lives[1].node.has_quorum

    return measure


# A quorum device on node 1


def register_device(world):
    life, errors = world.lives[1], []
    try:
        life.node.votequorum.device.register(b"Qdevice", errors.append)
    except ServiceError:
        return False
    life.call(lambda: None)
    world.run(1)
    return errors == [None]


def cast_vote(world):
    life = world.lives[1]
    life.call(lambda: life.node.votequorum.device.poll(b"Qdevice", True, life.node.ring.ring))
    world.run(0.1)


def total_votes(world):
    return world.lives[1].node.votequorum.get_info().total_votes


def device_votes(world):
    if not register_device(world):
        return 0
    cast_vote(world)
    return total_votes(world) - 3


def device_vote_lasts_s(world):
    assert device_votes(world)
    return world.time_until(lambda: total_votes(world) == 3, 12)


def ring_waits_for_the_device_s(world):
    assert device_votes(world)
    form_anew(world, 1)
    world.run(0.2)
    return world.time_until(lambda: not world.lives[1].node.synchronizing, 12)


def device_reads_master_wins(world):
    entry = world.lives[1].node.cmap.find("quorum.device.master_wins")
    return entry is not None and entry.value == 1


# knet


def on_link(packets, link):
    return [sent for sent in packets if sent.link == link and (sent.source, sent.target) == (1, 2)]


def traffic(world, size=1000, messages=20):
    world.send(1, size, count=messages)
    return world.watch(0.3)


def bytes_on_link_1(world):
    return sum(len(sent.data) for sent in on_link(traffic(world), 1))


def compressed_bytes(world):
    """Return the size of a text on the wire. Its repetitions are hard to find, so the level matters."""
    # The search for the path's MTU has to end first.
    world.run(5)
    text = bytes(Random(1).choices(b"aaaaaab", k=8000))
    life = world.lives[1]
    life.call(lambda: life.node.groups.multicast(b"text", text))
    return sum(len(sent.data) for sent in on_link(world.watch(1), 0) if len(sent.data) > 300)


def signs_with_the_new_key(world):
    packets = [sent.data for sent in world.watch(1)]
    return all(hmac.digest(NEW_KEY.encode(), data[:-32], "sha256") == data[-32:] for data in packets)


def largest_datagram(world):
    return max(len(sent.data) for sent in on_link(traffic(world, 5000), 0))


def smallest_datagram(world):
    return min(len(sent.data) for sent in on_link(world.watch(1), 1))


def pings(world):
    return len(on_link(world.watch(2), 1))


def large_probes(world):
    return sum(len(sent.data) > 500 for sent in on_link(world.watch(6), 1))


def link_1(world):
    return next(link for link in world.lives[1].node.knet.links_to(2) if link.number == 1)


def set_link_1(world, *, works):
    world.networks[1].blocked = frozenset(() if works else [(1, 2), (2, 1)])
    world.links.changed()


def link_down_s(world):
    set_link_1(world, works=False)
    return world.time_until(lambda: not link_1(world).up)


def link_up_s(world):
    link_down_s(world)
    set_link_1(world, works=True)
    return world.time_until(lambda: link_1(world).up)


def average_latency_s(world):
    network = world.networks[1]
    arrivals = network.arrivals
    network.arrivals = lambda *path: [at + 0.02 for at in arrivals(*path)]
    world.run(0.6)
    return link_1(world).latencies.average_s


# Clients and logs


def peer():
    return Credentials(pid=7, uid=USER, gid=USER)


def may_connect(world):
    return world.lives[1].node.access.refusal(peer()) is None


def has_level(level):
    return lambda world: world.lives[1].node.access.level(peer()) is level


def may_join_a_group(world):
    try:
        world.lives[1].node.access.check_group(peer(), b"shop", Level.APPLICATION)
    except ServiceError:
        return False
    return True


def log_output(world):
    """Log a line of each level for CPG. Return what has reached stderr, syslog and the files."""
    lines, files, facilities = [], {}, []
    with tempfile.TemporaryDirectory() as directory, tempfile.TemporaryFile() as stderr:

        def open_there(path, flags):
            files[path] = Path(directory, str(len(files)))
            return opener(str(files[path]), flags)

        opener = logs._open_file
        with (
            patch.object(logs, "_open_file", open_there),
            patch.object(logs, "_descriptor", lambda stream: stderr.fileno()),
            patch.object(syslog, "openlog", lambda name, options, facility: facilities.append(facility)),
            patch.object(syslog, "syslog", lambda priority, text: lines.append(priority)),
        ):
            logger = logs.Logger(world.lives[1].node.configuration.logging)
            for level in ("debug", "info", "err"):
                logger.log(level, "CPG", "a line")
            logger.close()
        stderr.seek(0)
        written = {path: file.read_text().count("\n") for path, file in files.items()}
        return re.sub(rb"[A-Z][a-z]+|[ \d]+", b"0", stderr.read()), lines, facilities, written


# The table


@dataclass
class Observed:
    """Setting `value` changes the result of `measure`. A function as the value edits the text."""

    value: object
    measure: Callable
    base: dict | Callable = field(default_factory=dict)
    key: str = ""
    """The key for `cluster config set`, if it is not the directive's name."""
    world: dict = field(default_factory=dict)
    by_hand_only: bool = False


def on_knet(value, measure, base=None, key=""):
    # Managed clusters do not use knet.
    return Observed(value, measure, base or {}, key, {"links": 2}, by_hand_only=True)


def replacing(old, new):
    return lambda text: text.replace(old, new, 1)


def with_totem(line):
    return replacing("totem {\n", f"totem {{\n {line}\n")


with_old_key = replacing("crypto_hash: none", f"crypto_hash: sha256\n key: {OLD_KEY}")


def with_section(name, line):
    return lambda text: f"{text}{name} {{\n {line}\n}}\n"


NO_LEASE = {"totem.silence": 0}
BY_TOKEN = {"totem.direct_token": "no"}
EARLY_LOSS = {**NO_LEASE, "totem.token": 3000, "totem.token_retransmit": 100, "totem.hold": 30}
BUSY_TOKEN = {**BY_TOKEN, "totem.seqno_unchanged_const": 200}
DEVICE = {"quorum.device.model": "net", "quorum.device.votes": 1}
NODE_4 = Observed(with_node_4, admits_node_4, world={"hosts": 4, "listed": 3}, by_hand_only=True)
ZLIB = {"totem.knet_compression_model": "zlib"}
LINK_1 = "totem.interface.1."
FIXED_PINGS = {f"{LINK_1}knet_ping_interval": 200, f"{LINK_1}knet_ping_timeout": 500}
LOGFILE = {"logging.to_logfile": "yes", "logging.logfile": "/first.log"}
LOG_VALUES = {
    "to_stderr": "no",
    "to_syslog": "no",
    "to_logfile": "no",
    "logfile": "/second.log",
    "logfile_priority": "err",
    "syslog_priority": "err",
    "syslog_facility": "local3",
    "debug": "on",
}

OBSERVED = {
    "totem.config_version": Observed(
        replacing("config_version: 1", "config_version: 2"),
        an_outdated_node_stays,
        with_totem("config_version: 1"),
        by_hand_only=True,
    ),
    "totem.token": Observed(4000, failover_s),
    "totem.token lowered": Observed(500, failover_s, {"totem.token": 1100}, "totem.token"),
    "totem.token without a lease": Observed(4000, failover_s, NO_LEASE, "totem.token"),
    "totem.token_coefficient": Observed(3000, failover_s),
    "totem.silence": Observed(4000, failover_s),
    "totem.silence turned off": Observed(0, failover_s, {"totem.silence": 500}, "totem.silence"),
    "totem.silence turned on": Observed(500, failover_s, NO_LEASE, "totem.silence"),
    "totem.token_retransmits_before_loss_const": Observed(20, token_copies, NO_LEASE),
    "totem.token_retransmit": Observed(50, token_copies, NO_LEASE),
    "totem.hold": Observed(30, idle_tokens, NO_LEASE),
    "totem.join": Observed(300, joins, NO_LEASE),
    "totem.send_join": Observed(800, ring_forming_s),
    "totem.consensus": Observed(5000, failover_s, NO_LEASE),
    "totem.merge": Observed(1000, merge_detects),
    "totem.fail_recv_const": Observed(10, deaf_member_s, NO_LEASE),
    "totem.seqno_unchanged_const": Observed(100, tokens_after_a_message, BY_TOKEN),
    "totem.heartbeat_failures_allowed": Observed(2, token_loss_s, EARLY_LOSS),
    "totem.max_network_delay": Observed(1500, token_loss_s, {**EARLY_LOSS, "totem.heartbeat_failures_allowed": 2}),
    "totem.window_size": Observed(4, longest_burst, BY_TOKEN),
    "totem.max_messages": Observed(2, longest_burst, BY_TOKEN),
    "totem.miss_count_const": Observed(50, visits_until_a_repair, BUSY_TOKEN),
    "totem.token_warning": Observed(10, warnings_in_an_outage, NO_LEASE),
    "totem.block_unlisted_ips": Observed("no", packets_from_an_unlisted_address),
    "totem.cancel_token_hold_on_retransmit": Observed("yes", tokens_beside_a_deaf_member, NO_LEASE),
    "totem.direct_token": Observed("no", uses_a_sequencer),
    "totem.direct_token turned on": Observed("yes", uses_a_sequencer, BY_TOKEN, "totem.direct_token"),
    "totem.quarantine_wait": Observed(300_000, absence_after_repeated_outages_s, {"totem.quarantine_wait": 0}),
    "totem.link_mode": on_knet("active", bytes_on_link_1),
    "totem.crypto_hash": on_knet("sha512", smallest_datagram, {"totem.crypto_hash": "md5"}),
    "totem.key": on_knet(replacing(OLD_KEY, NEW_KEY), signs_with_the_new_key, with_old_key),
    "totem.knet_pmtud_interval": on_knet(1, large_probes),
    "totem.knet_mtu": on_knet(700, largest_datagram),
    "totem.knet_compression_model": on_knet("zlib", compressed_bytes),
    "totem.knet_compression_threshold": on_knet(60_000, compressed_bytes, ZLIB),
    "totem.knet_compression_level": on_knet(9, compressed_bytes, {**ZLIB, "totem.knet_compression_level": 1}),
    "totem.interface.knet_link_priority": on_knet(9, bytes_on_link_1, key=f"{LINK_1}knet_link_priority"),
    "totem.interface.knet_ping_interval": on_knet(50, pings, key=f"{LINK_1}knet_ping_interval"),
    "totem.interface.knet_ping_timeout": on_knet(3000, link_down_s, key=f"{LINK_1}knet_ping_timeout"),
    "totem.interface.knet_ping_precision": on_knet(1, average_latency_s, key=f"{LINK_1}knet_ping_precision"),
    "totem.interface.knet_pong_count": on_knet(12, link_up_s, FIXED_PINGS, f"{LINK_1}knet_pong_count"),
    "nodelist.node.ring#_addr": NODE_4,
    "nodelist.node.nodeid": NODE_4,
    "nodelist.node.name": Observed(replacing("nodeid: 2", "nodeid: 2\n name: hake"), names_node_2_hake),
    "nodelist.node.quorum_votes": Observed(
        replacing("quorum_votes: 1", "quorum_votes: 2"), quorate_without(3, 4), world={"hosts": 4}
    ),
    "quorum.expected_votes": Observed(5, quorate_without(3)),
    "quorum.two_node": Observed(1, quorate_without(2), world={"hosts": 2}),
    "quorum.device.model": Observed(DEVICE, device_votes),
    "quorum.device.votes": Observed(2, device_votes, DEVICE),
    "quorum.device.timeout": Observed(2000, device_vote_lasts_s, DEVICE),
    "quorum.device.sync_timeout": Observed(2000, ring_waits_for_the_device_s, DEVICE),
    "quorum.device.master_wins": Observed(1, device_reads_master_wins, DEVICE),
    "logging.timestamp": Observed("off", log_output),
    **{f"logging.{key}": Observed(value, log_output, LOGFILE) for key, value in LOG_VALUES.items()},
    **{
        f"logging.logger_subsys.{key}": Observed(value, log_output, LOGFILE, f"logging.logger_subsys.CPG.{key}")
        for key, value in LOG_VALUES.items()
        if key != "syslog_facility"
    },
    "logging.logger_subsys.subsys": Observed(
        replacing("subsys: MAIN", "subsys: CPG"), log_output, {"logging.logger_subsys.MAIN.debug": "on"}
    ),
    **{
        f"{section}.{key}": Observed(with_section(section, f"{key}: {USER}"), measure)
        for key in ("uid", "gid")
        for section, measure in (
            ("uidgid", has_level(Level.FULL)),
            ("readers", may_connect),
            ("applications", has_level(Level.APPLICATION)),
        )
    },
    "applications.process_groups": Observed(with_section("applications", "process_groups: shop"), may_join_a_group),
}
"""The observations, by directive. Further ones of the same directive have a remark after its name."""

_DAEMON = "integration/test_reload_of_a_daemon.py::"
_MANAGED = "integration/managed/"
_WITNESS = f"{_MANAGED}test_witness_commands.py::test_takeover_a_reinstalled_witness_and_leaving"
_MOVED = f"{_MANAGED}test_witness_commands.py::test_a_moved_witness_gives_its_vote_at_the_new_place"
_REPLACED = f"{_MANAGED}test_replacing_nodes.py::test_two_nodes_and_the_same_address"
_REMOVED = f"{_MANAGED}test_cluster_membership.py::test_the_others_remember_a_removed_node"

OBSERVED_ELSEWHERE = {
    "totem.downcheck": f"{_DAEMON}test_a_reloaded_downcheck_sets_how_often_a_lost_address_is_checked",
    "totem.join_port": f"{_DAEMON}test_the_next_ticket_uses_a_changed_join_port",
    **dict.fromkeys([f"quorum.witness.{key}" for key in ("address", "port")], _MOVED),
    # Commands write the rest, each as one step of their work.
    # Only a store that starts empty reads this one, so it never changes under a running reader.
    "totem.files_above": f"{_MANAGED}test_backup_and_recovery.py::"
    "test_a_killed_restore_is_completed_by_the_same_command",
    **dict.fromkeys([f"nodelist.node.{key}" for key in ("uuid", "replaced_in")], _REPLACED),
    "nodelist.node.public_key": f"{_MANAGED}test_credentials_that_end.py::"
    "test_a_renewal_shuts_out_old_disks_and_the_named_absent_nodes",
    "nodelist.node.joining_votes": f"{_MANAGED}test_cluster_membership.py::"
    "test_a_voting_member_is_no_longer_marked_as_joining",
    "nodelist.node.leaving": f"{_MANAGED}test_departures.py::test_a_node_that_crashes_halfway_returns_and_leaves_again",
    **dict.fromkeys([f"removed.node.{key}" for key in ("nodeid", "name", "uuid", "version")], _REMOVED),
    **dict.fromkeys([f"quorum.witness.{key}" for key in ("id", "fingerprint")], _WITNESS),
}
"""The settings whose effect needs a real daemon or a whole command, with the test that shows it."""

WITHOUT_EFFECT = {
    "totem.cluster_uuid": "only pcs reads it",
    "logging.logger_subsys.syslog_facility": "all subsystems share one facility, and another value gets a warning",
    "totem.crypto_model": "totemd has one implementation",
    "totem.interface.knet_transport": "udp is the only value that is accepted",
}


def test_every_setting_that_claims_a_reload_has_an_observation():
    claimed = {
        f"{directive.section}.{directive.key}"
        for directive in SCHEMA.directives
        if directive.reload is Reload.EFFECTIVE and directive.status is not Status.IGNORED
    }
    observed = {name.split()[0] for name in OBSERVED}
    assert sorted([*observed, *OBSERVED_ELSEWHERE, *WITHOUT_EFFECT]) == sorted(claimed)
    for test in OBSERVED_ELSEWHERE.values():
        file, name = test.split("::")
        assert f"def {name}(" in (TESTS / file).read_text()


def cases():
    for name, observed in OBSERVED.items():
        for route in ("reload",) if observed.by_hand_only else ("reload", "config set"):
            is_basic = name in ("totem.token", "totem.direct_token turned on")
            yield pytest.param(name, route, marks=() if is_basic else pytest.mark.slow)


@pytest.mark.parametrize(("name", "route"), list(cases()))
def test_a_changed_setting_acts_as_it_does_after_a_start(name, route):
    observed = OBSERVED[name]
    is_edit = callable(observed.value) or isinstance(observed.value, dict)
    edit = observed.value if is_edit else {observed.key or name: observed.value}

    def ring(*edits):
        return ReloadingWorld([observed.base, *edits], managed=route == "config set", **observed.world)

    old = observed.measure(ring())
    new = observed.measure(ring(edit))
    running = ring()
    running.change(edit)
    changed = observed.measure(running)
    if isinstance(new, tuple):
        assert old != new == changed
    else:
        assert abs(new - old) > 0.2 * max(old, new), "the observation does not show this setting"
        assert abs(changed - new) < abs(changed - old)
