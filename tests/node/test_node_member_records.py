"""All who install a ring have the same member records, and agree on what clients add to them."""

from random import Random

import pytest

from markers import slow
from totemd import __version__, limits
from totemd.config.loader import NETMTU_MIN
from totemd.errors import Code, ServiceError
from totemd.totem import capabilities
from totemd.totem.api import MembershipKind
from totemd.totem.membership import introductions
from totemd.totem.records import MemberRecord
from totemd.wire.member_records import Introduction, encode_introduction
from worlds.node_world import World, lose


class Watched(World):
    """Checks that all nodes see the same records when they install a ring."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.installed, self.without_record = {}, set()

    def start(self, nodeid):
        super().start(nodeid)
        node = self.lives[nodeid].node
        node._registry.add_internal(limits.SERVICE_ID_MAX, Watcher(self, node))

    def records(self, nodeid):
        return self.lives[nodeid].node.ring.records

    def form(self):
        def is_formed():
            nodes = [life.node for life in self.living]
            return all(len(node.ring.members) == len(nodes) and not node.sync_in_progress for node in nodes)

        assert self.run(30, is_formed)

    def put(self, nodeid, name, value, owner="client"):
        """Set an entry. Return a list that gets what the node's own record shows when the client is answered."""
        life, answers = self.lives[nodeid], []
        entries = life.node.api.entries
        life.call(lambda: entries.put(owner, name, value, lambda: answers.append(entries.records.values(name))))
        return answers


class Watcher:
    def __init__(self, world, node):
        self.world, self.node = world, node

    def membership_changed(self, change):
        if change.kind is MembershipKind.REGULAR and self.node.nodeid not in self.world.without_record:
            members = dict(self.node.ring.records.members)
            assert tuple(members) == change.members
            assert self.world.installed.setdefault(change.ring, members) == members

    def retry_pending(self):
        pass


def started(count, **options):
    world = Watched(count, **options)
    for nodeid in world.hosts:
        world.start(nodeid)
    return world


def send_instead(monkeypatch, world, change):
    """Let the nodes in `world.without_record` send `change(packets)` in place of their records."""
    introduce = introductions.introduce
    monkeypatch.setattr(
        introductions, "introduce", lambda core: (change if core.me in world.without_record else list)(introduce(core))
    )


@pytest.mark.plain
@pytest.mark.parametrize("seed", [*range(4), *slow(*range(4, 12))])
def test_records_agree_under_loss_restarts_and_changes(seed, monkeypatch):
    random = Random(seed)
    count = random.randint(3, 6)
    world = Watched(count, seed, totem=[("netmtu", str(random.choice([NETMTU_MIN + 200, 1500])))])
    world.without_record = set(random.sample(range(1, count + 1), random.choice([0, 0, 1, 2])))
    send_instead(monkeypatch, world, lambda packets: packets[:0])
    newer = sorted(world.hosts.keys() - world.without_record)
    for nodeid in world.hosts:
        world.start(nodeid)
    reliable, wanted = world.network.arrivals, {}
    lose(world, random.randint(1, count), 0.15)
    for step in range(25):
        nodeid = random.choice(newer)
        world.hosts[random.randint(2, count)].joins_lost_until[random.randint(2, count)] = world.now + 0.3
        if random.random() < 0.2:
            world.crash(nodeid)
            world.start(nodeid)
            wanted.pop(nodeid, None)
        else:
            wanted[nodeid] = b"%d" % step * random.randint(1, 400)
            world.put(nodeid, "test.step", wanted[nodeid])
        world.run(random.choice([0.001, 0.01, 0.1]))
    world.network.arrivals = reliable
    world.run(1)
    world.form()
    world.run(0.5)
    assert [world.records(nodeid).values("test.step") for nodeid in newer] == [wanted] * len(newer)
    assert world.records(newer[0]).all_have(capabilities.SEQUENCER) == (not world.without_record)
    assert world.records(newer[0]).all_have(capabilities.TOTEMD) == (not world.without_record)


@pytest.mark.plain
@pytest.mark.parametrize("change", [lambda packets: [], lambda packets: [packets[0][:-1]]], ids=["none", "damaged"])
def test_a_member_without_a_record_counts_as_corosync(change, monkeypatch):
    world = started(3)
    world.without_record = {3}
    send_instead(monkeypatch, world, change)
    world.hosts[2].joins_lost_until[3] = 1000.0
    world.form()
    for nodeid in (1, 2):
        assert world.records(nodeid).members[3] == MemberRecord(frozenset(), {})
        assert not world.records(nodeid).seems_to_run_totemd(3)


@pytest.mark.parametrize("exchanges", [False, True])
def test_members_agree_on_who_exchanges_nodelists(exchanges):
    world = Watched(3)
    world.start(1)
    world.start(2)
    # Node 3 replaces a daemon of the other kind, and node 2 gets only the joins of that one.
    for advertises in (not exchanges, exchanges):
        world.start(3)
        lists = world.lives[3].node.nodelists
        lists._managed = not advertises
        lists.quorum_changed()
        world.form()
        world.run(0.5)
        known = [3 not in world.lives[nodeid].node.nodelists._unsupported for nodeid in (1, 2)]
        assert known == [advertises] * 2
        world.hosts[2].joins_lost_until[3] = 1000.0
        world.crash(3)
        assert world.run(30, lambda: world.lives[2].node.ring.members == (1, 2))


@pytest.mark.parametrize("mtu_bytes", [576, 1000])
@pytest.mark.parametrize("narrow", [1, 3])
def test_a_path_that_drops_large_packets_does_not_keep_the_ring_from_forming(narrow, mtu_bytes):
    world = started(3)
    world.put(2, "a.b", Random(0).randbytes(limits.CLIENT_ENTRIES_BYTES_MAX - 6))
    world.impairments.apply("blackhole", narrow, world.now, mtu_bytes, 0)
    assert world.run(2, lambda: all(len(life.node.ring.members) == 3 for life in world.living))


def test_unknown_capabilities_and_full_records_pass_the_smallest_mtu():
    world = started(5, totem=[("netmtu", str(NETMTU_MIN))])
    filler = Random(0).randbytes(limits.DAEMON_ENTRIES_BYTES_MAX - 300)
    for nodeid in world.hosts:
        world.records(nodeid).declare("future")
        world.records(nodeid).provide("later", lambda: filler)
        world.put(nodeid, "a.b", bytes(limits.CLIENT_ENTRIES_BYTES_MAX - 6))
    world.records(4).declare("only-here")
    world.form()
    records = world.records(1)
    assert records.values("later") == dict.fromkeys(world.hosts, filler)
    assert records.values(capabilities.NETMTU) == dict.fromkeys(world.hosts, b"256")
    assert records.all_have("future")
    assert not records.all_have("only-here")
    assert [nodeid for nodeid in range(9) if records.has(nodeid, "only-here")] == [4]


def test_the_records_of_the_largest_ring_fit_into_the_sequence_window():
    size = len(encode_introduction(Introduction(0, {}), limits.PROCESSOR_COUNT_MAX)) + limits.MEMBER_RECORD_BYTES_MAX
    packets = -(-size // (NETMTU_MIN - 2 * limits.MCAST_HEADER_SIZE))
    assert packets * limits.PROCESSOR_COUNT_MAX < limits.SEQUENCE_WINDOW - 1000


def test_status_shows_the_version_in_the_record_if_it_is_printable():
    world = started(3)
    world.records(3).provide(capabilities.VERSION, lambda: b"9.1")
    world.records(2).provide(capabilities.VERSION, lambda: b"\x1b[2J")
    node = world.lives[1].node
    world.form()
    world.run(0.1)
    assert [member["version"] for member in node.status()["members"]] == [__version__, None, "9.1"]


def test_a_client_is_answered_once_its_entry_is_agreed():
    world = started(3)
    early = world.put(2, "app.level", b"1")
    assert early == []
    world.form()
    answers = [world.put(2, "app.level", value) for value in (b"2", b"3", None, b"4")]
    assert (early, answers) == ([{2: b"1"}], [[]] * 4)
    world.run(0.1)
    assert answers == [[{2: b"2"}], [{2: b"4"}], [{2: b"4"}], [{2: b"4"}]]
    assert world.records(3).values("app.level") == {2: b"4"}


def test_entries_end_with_the_client_that_set_them_last():
    world = started(2)
    world.form()
    world.put(2, "app.a", b"old", "old")
    world.put(2, "app.b", b"old", "old")
    world.put(2, "app.b", b"new", "new")
    life = world.lives[2]
    life.call(lambda: life.node.api.entries.forget("old"))
    world.run(0.1)
    assert (world.records(1).values("app.a"), world.records(1).values("app.b")) == ({}, {2: b"new"})


def test_a_revision_cannot_change_the_daemons_entries():
    world = started(2)
    world.form()
    world.records(1).revise(2, 5, {capabilities.VERSION: b"0", "a.b": b"c"})
    assert world.records(1).values(capabilities.VERSION)[2] == __version__.encode()
    assert world.records(1).values("a.b") == {2: b"c"}


@pytest.mark.parametrize(
    ("name", "size", "code"),
    [
        *((name, 0, Code.INVALID_PARAM) for name in ("version", ".", "a.", "A.b", "a.b\n", "ä.b", "a." + "b" * 63)),
        ("a.b", limits.CLIENT_ENTRIES_BYTES_MAX - 5, Code.TOO_BIG),
    ],
)
def test_invalid_entries_are_refused(name, size, code):
    node = started(1).lives[1].node
    with pytest.raises(ServiceError) as refusal:
        node.api.entries.put("client", name, bytes(size), pytest.fail)
    assert (refusal.value.code, node.ring.records.client_entries) == (code, {})
