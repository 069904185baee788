"""All members report the oldest release that any listed node was last seen with, and commit it."""

from contextlib import nullcontext
from functools import partial
from itertools import product
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import msgpack
import pytest

from markers import slow
from totemd import __version__, limits
from totemd.client.records import decode_status
from totemd.config.model import WitnessSettings
from totemd.diagnosis.health import checks
from totemd.errors import BadPacket, MachineError
from totemd.record import replace
from totemd.releases import (
    PREVIOUS,
    UNKNOWN,
    ClusterVersion,
    Feature,
    Part,
    ProgramVersion,
    Release,
    release_of,
)
from totemd.services.cluster_version import (
    COMMIT_AFTER_S,
    COMMIT_RETRY_S,
    COMMITTED_FILE,
    ROWS_MAX,
    STORE_AFTER_S,
    check_not_gone_back,
)
from totemd.services.votequorum import ties
from totemd.totem import capabilities
from totemd.totem.records import MemberRecord
from totemd.wire.last_versions import LastSeen, decode_table, encode_table
from totemd.wire.member_records import size_of
from totemd.wire.witness import Reply, Result, WitnessRecord
from worlds.node_world import World


class Upgrading(World):
    def __init__(self, count, seed=0):
        super().__init__(count, seed, history=True)

    def install(self, nodeid, version):
        """Start or restart a node's daemon as `version`."""
        if nodeid in self.running():
            self.crash(nodeid)
        self.start(nodeid)
        node = self.lives[nodeid].node
        node._cluster_versions._version = version
        node.ring.records.provide(capabilities.VERSION, version.encode)

    def running(self):
        return [life.nodeid for life in self.living]

    def put(self, nodeid, name, value):
        life = self.lives[nodeid]
        life.call(lambda: life.node.api.entries.put("client", name, value, lambda: None))

    def form(self, *rings):
        """Wait for these rings, by default one of all running nodes, and until their tables are stored."""

        def is_formed():
            for ring in rings or [self.running()]:
                for nodeid in ring:
                    node = self.lives[nodeid].node
                    if node.sync_in_progress or set(node.ring.members) != set(ring):
                        return False
            return True

        assert self.run(30, is_formed)
        self.run(STORE_AFTER_S + 2 * COMMIT_AFTER_S)

    def status(self, nodeid):
        return decode_status(msgpack.unpackb(msgpack.packb(self.lives[nodeid].node.status())))

    def agreed(self):
        """Return the version without what each node has committed by itself."""
        (programs,) = {self.status(nodeid).cluster_version.programs for nodeid in self.running()}
        return ClusterVersion.of(programs)

    def committed(self):
        """Return what each running node has committed, and check that its disk says so."""
        found = [self.status(nodeid).cluster_version.committed for nodeid in self.running()]
        assert found == [
            self.hosts[nodeid].files.get(COMMITTED_FILE, b"").decode().strip() for nodeid in self.running()
        ]
        return found


def cluster_of(*versions):
    world = Upgrading(len(versions))
    for nodeid, version in enumerate(versions, 1):
        if version:
            world.install(nodeid, version)
    world.form()
    return world


def oldest(version):
    """Return each node's oldest program as (release, part, whether it is present)."""
    programs = version.older_than(Release(99, 0))
    return {program.nodeid: (str(program.release), program.part, program.is_present) for program in programs}


@pytest.mark.parametrize("seed", [*range(3), *slow(*range(3, 40))])
def test_members_agree_on_the_last_release_that_any_of_them_has_heard_of(seed):
    random = Random(seed)
    world = Upgrading(4, seed)
    installed = {}
    memory = {nodeid: {} for nodeid in world.hosts}
    for step in range(10):
        stopped = random.sample(world.running(), random.randint(0, len(world.running())))
        for nodeid in stopped:
            world.crash(nodeid)
        for nodeid in random.sample(sorted(world.hosts), random.randint(1, 2)):
            daemon, store, runner = random.sample(range(5, 15), 3)
            world.install(nodeid, f"0.{daemon}.1")
            world.put(nodeid, "files.version", b"0.%d.0" % store)
            world.put(nodeid, "services.version", b"0.%d.0.dev0" % runner)
            minor, part = min((daemon, Part.DAEMON), (store, Part.STORE), (runner, Part.RUNNER))
            installed[nodeid] = (f"0.{minor}", part)
        world.form()

        members = world.running()
        pooled = {nodeid: (step, *installed[nodeid]) for nodeid in members}
        for absent in world.hosts.keys() - members:
            pooled[absent] = max(memory[member].get(absent, (-1, "", Part.DAEMON)) for member in members)
        for member in members:
            memory[member] = pooled
        expected = {
            nodeid: (release, part, nodeid in members) for nodeid, (_, release, part) in pooled.items() if release
        }
        assert oldest(world.agreed()) == expected
        assert world.agreed().release == min(release_of(release) for release, _, _ in expected.values())


def test_an_upgrade_in_one_half_of_a_split_counts_only_there_until_the_halves_meet():
    world = cluster_of("0.6.0", "0.6.0", "0.6.0", "0.5.0")
    world.network.blocked = frozenset((a, b) for a, b in product(world.hosts, repeat=2) if (a > 2) != (b > 2))
    world.form([1, 2], [3, 4])
    world.install(4, "0.6.0")
    world.form([1, 2], [3, 4])
    assert [world.status(nodeid).cluster_version.version for nodeid in world.hosts] == ["0.5", "0.5", "0.6", "0.6"]
    world.crash(4)
    world.network.heal()
    world.form()
    assert world.agreed().version == "0.6"


@pytest.mark.parametrize("first_to_leave", [1, 2])
def test_members_that_saw_different_releases_in_one_ring_assume_the_older(first_to_leave):
    world = cluster_of("0.6.0", "0.6.0", None)
    for nodeid in (1, 2):
        world.crash(nodeid)
        release = Release(0, 5) if nodeid == first_to_leave else Release(0, 6)
        world.hosts[nodeid].files[f"versions_{nodeid}"] = encode_table({3: LastSeen(8, release, Part.STORE)})
        world.install(nodeid, "0.6.0")
    world.form()
    assert world.agreed().version == "0.5"


@pytest.mark.parametrize(("entry", "part"), [("files.version", Part.STORE), ("services.version", Part.RUNNER)])
def test_an_older_program_prevents_the_commit_while_it_runs_or_its_node_is_lost(entry, part):
    world = cluster_of("0.7.0", "0.7.0", "0.6.0")
    world.install(3, "0.7.0")
    world.put(3, entry, b"0.6.0")
    world.form()
    assert world.committed() == ["0.6"] * 3
    world.crash(3)
    world.form()
    assert oldest(world.agreed())[3] == ("0.6", part, False)
    assert world.committed() == ["0.6"] * 2
    world.install(3, "0.7.0")
    world.put(3, entry, b"0.6.0")
    world.form()
    world.put(3, entry, b"0.7.0")
    world.form()
    assert world.committed() == ["0.7"] * 3


def test_a_committed_version_stays_after_restarts_and_beside_a_node_that_went_back():
    """[VER-6]"""
    world = cluster_of("0.7.0", "0.7.0", "0.7.0")
    del world.hosts[3].files[COMMITTED_FILE]
    world.install(3, "0.6.0")
    world.install(1, "0.7.0")
    world.form()
    assert world.committed() == ["0.7", "0.7", "0.6"]
    status = world.status(1)
    assert status.cluster_version.version == "0.7"
    assert "(0.6.0)" in status.cluster_version.refusal(Feature("--live", Release(0, 7)))
    assert checks.versions(SimpleNamespace(status=status)).code == "versions.gone_back"


@pytest.mark.parametrize("count", [3, 4, 5])
def test_a_node_that_was_never_seen_does_not_count_but_only_a_majority_commits(count):
    """[VER-5]"""
    world = Upgrading(count)
    for nodeid in range(1, count):
        world.install(nodeid, "0.7.0")
        world.form()
        version = world.status(1).cluster_version
        assert version.version == "0.7"
        assert version.has(Feature("--live", Release(0, 7)))
        assert str(version.programs[-1]).endswith("(absent, version unknown)")
        assert world.committed() == ["0.7" if 2 * nodeid > count else ""] * nodeid


def test_a_new_node_does_not_commit_before_it_has_met_the_older_ones():
    world = cluster_of("0.6.0", "0.6.0", None)
    world.network.blocked = frozenset((a, b) for a, b in product(world.hosts, repeat=2) if (a > 2) != (b > 2))
    world.install(3, "0.7.0")
    world.form([1, 2], [3])
    world.network.heal()
    world.form()
    assert world.committed() == ["0.6"] * 3


def test_a_version_that_holds_only_for_a_moment_is_not_committed():
    world = cluster_of("0.7.0", "0.7.0", "0.6.0")
    world.install(3, "0.7.0")
    for _ in range(8):
        world.put(3, "files.version", b"0.6.0")
        world.run(2.3 * COMMIT_AFTER_S)
        world.put(3, "files.version", None)
        world.run(0.8 * COMMIT_AFTER_S)
    assert world.committed() == ["0.6"] * 3


def test_a_look_in_an_earlier_ring_does_not_count_for_the_commit():
    """[VER-6]"""
    world = cluster_of("0.7.0", "0.7.0", "0.6.0")
    world.install(3, "0.7.0")
    life = world.lives[1]
    versions = life.node._cluster_versions
    assert world.run(30, lambda: versions.report().version == "0.7")
    for _ in range(8):
        life.call(lambda: versions.ring_formed(versions._ring_seq + 4))
        world.run(0.4 * COMMIT_AFTER_S)
    assert world.committed()[0] == "0.6"
    world.run(2 * COMMIT_AFTER_S)
    assert world.committed()[0] == "0.7"


def test_a_version_counts_as_committed_only_once_it_is_on_disk():
    world = cluster_of("0.7.0", "0.6.0")
    life = world.lives[1]
    host = life.node._cluster_versions._host
    with patch.object(type(host), "persist", lambda _, name, data, stored=None: stored and stored("disk full")):
        world.install(2, "0.7.0")
        world.form()
        assert world.committed() == ["0.6"] * 2
    world.run(COMMIT_RETRY_S)
    assert world.committed() == ["0.7"] * 2


@pytest.mark.parametrize(
    ("stored", "is_refused"), [(b"0.10\n", True), (b"1.0\n", True), (b"0.9\n", False), (b"\0\xff", False)]
)
def test_a_daemon_refuses_the_state_of_a_later_release(stored, is_refused):
    with pytest.raises(MachineError, match="has reached version") if is_refused else nullcontext():
        check_not_gone_back({COMMITTED_FILE: stored}.get, "0.9.1")


def test_a_member_that_runs_corosync_does_not_count():
    world = cluster_of("0.7.0", "0.6.0")
    world.crash(2)
    world.form()
    node = world.lives[1].node
    node.ring.records.members[2] = MemberRecord(frozenset(), {})
    world.lives[1].call(lambda: node._cluster_versions.member_changed(2))
    assert [program.nodeid for program in world.agreed().programs] == [1]
    world.form()
    world.install(1, "0.7.0")
    world.form()
    assert [program.nodeid for program in world.agreed().programs] == [1]


def test_the_witness_counts_for_all_members_and_is_remembered():
    world = cluster_of("0.6.0", "0.6.0")
    for life in world.living:
        configuration = life.node.configuration
        quorum = replace(configuration.quorum, witness=WitnessSettings(b"", "192.0.2.1", 1, b""))
        life.node._cluster_versions._configuration = partial(replace, configuration, quorum=quorum)

    def after(nodeid, version, result=Result.OK):
        life = world.lives[nodeid]
        if version is None:
            life.call(lambda: life.node.witness_failed("refused", life.node.now))
        else:
            reply = Reply.decode(Reply(1, result, WitnessRecord(()), version=version).encode())
            life.call(lambda: life.node.witness_answered(reply, life.node.now))
        world.run(0.2)
        return str(world.agreed().programs[0])

    assert after(1, None) == "the witness (absent, version unknown)"
    assert after(1, b"", Result.UNKNOWN) == "the witness (absent, version unknown)"
    assert after(1, b"") == after(1, b"\x1b[2J") == "the witness (absent, version unknown)"
    assert after(1, b"0.6.0") == "the witness (0.6.0)"
    assert after(2, b"0.5.2") == "the witness (0.5.2)"
    assert after(1, None) == "the witness (0.5.2)"
    world.crash(2)
    world.form()
    assert after(1, None) == "the witness (absent, last seen with 0.5)"
    assert world.agreed().version == "0.5"


def test_a_damaged_table_counts_as_empty():
    data = encode_table({2: LastSeen(2**40, Release(0, 6), Part.RUNNER)})
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            with pytest.raises(BadPacket):
                decode_table(damaged)
    world = Upgrading(2)
    world.hosts[1].files["versions_1"] = data[:-1]
    world.install(1, "0.6.0")
    world.lives[1].node.ring.records.provide(capabilities.LAST_VERSIONS, lambda: data[:-1])
    world.form()
    assert 2 not in oldest(world.agreed())


def test_the_table_of_a_huge_cluster_fits_the_record_and_keeps_the_oldest():
    count = ROWS_MAX + 10
    world = Upgrading(count)
    table = {nodeid: LastSeen(1, Release(0, count - nodeid), Part.DAEMON) for nodeid in range(2, count + 1)}
    world.hosts[1].files["versions_1"] = encode_table(table)
    world.start(1)
    entries = world.lives[1].node.ring.records.own_entries()
    assert sorted(decode_table(entries[capabilities.LAST_VERSIONS])) == sorted(table)[-ROWS_MAX:]
    largest_tie_breaker = (1 + ties.PROPOSED_MAX) * (32 + 4 * ties.VOTERS_MAX)
    assert size_of(entries) + largest_tie_breaker < limits.DAEMON_ENTRIES_BYTES_MAX
    # A row that did not fit must not count on one member alone.
    world.start(2)
    world.form()
    assert 3 not in oldest(world.agreed())


@pytest.mark.parametrize("is_present", [True, False])
def test_a_refusal_names_the_oldest_nodes_that_lack_the_feature(is_present):
    programs = [
        ProgramVersion(minor, f"n{minor}", Part.STORE, f"0.{minor}.0", is_present) for minor in range(12, 4, -1)
    ]
    version = ClusterVersion.of(programs)
    assert (version.version, version.newest) == ("0.5", (0, 12))
    for since in range(4, 14):
        refusal = version.refusal(Feature("--live", Release(0, since)))
        behind = range(5, since)
        assert bool(refusal) == bool(behind)
        assert [minor for minor in range(5, 13) if f"totemd-files on n{minor} " in refusal] == list(behind[:5])
        assert (f" and {len(behind) - 5} more" in refusal) == (len(behind) > 5)
        assert ("remove" in refusal) == (bool(behind) and not is_present)


def test_releases_compare_by_number():
    assert UNKNOWN < release_of("0.1.0") < PREVIOUS < release_of(__version__) < release_of("0.10") < release_of("1.0")
    assert {release_of(text) for text in ("", "5", "v0.5", "0.123456", "\u0660.\u0665")} == {UNKNOWN}
