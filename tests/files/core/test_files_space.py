"""FIL-44, FIL-45: the cluster's reserved rooms, and the quotas of directories."""

from itertools import count
from random import Random

import pytest
from test_files_as_released import draw_operation
from test_files_releases import Mixed

from totemd.documents import encode
from totemd.files.core import quotas
from totemd.files.core.entry import DIRECTORY, ROOT, split
from totemd.files.core.kept_marks import KEEPS_GROUPS, KEEPS_MARKS, as_delivered, with_flag
from totemd.files.core.operation_bytes import checked_operation, decode_operation
from totemd.files.core.operations import GROUPS_MAX, Change, SetLimits
from totemd.files.core.replica import Replica
from totemd.files.core.rights import ROOT_CALLER, Caller
from totemd.files.core.rules import FIRST_RULES, NEWEST_RULES, RULES_OF_ROOMS
from totemd.files.core.space import own_records
from totemd.files.core.state import LIMITS_MAX, State
from totemd.files.core.steps import MakeDirectory, MakeLink, Put, Remove, Rename, SetRights
from totemd.files.core.totals import Amount, is_root_only
from totemd.files.core.tree import Rights
from totemd.files.reserved import (
    AGENTS,
    APPROVALS,
    CLAIMS,
    GUESTS,
    NODES,
    OWNERS,
    QUOTAS,
    RESERVED,
    ROOMS,
    RUN_RECORD_BYTES,
    RUNS,
    SERVICES,
)
from totemd.ha import definitions
from totemd.ha.core.model import paths
from totemd.ha.core.model.definitions import Definition, Resources, Supervision
from totemd.ha.core.node import reporter
from totemd.limits import (
    SERVICE_ACKNOWLEDGED_MAX,
    SERVICE_COMMAND_MAX,
    SERVICE_LOG_LINE_MAX,
    SERVICE_LOG_LINES_MAX,
    SERVICE_PARTS_MAX,
    SERVICE_RELATIONS_MAX,
    SERVICES_MAX,
)
from totemd.ownership.rules import Contender, OwnerRecord, Terms
from totemd.releases import CURRENT, PREVIOUS
from totemd.wire.epochs import epoch_of

ANN = Caller("ann", ("staff", "by:ann"))
ANNS = Rights(0o755, "ann", "staff")
ROOM = {room.path: room for room in ROOMS}
NODES_MAX = 32
FILE_BYTES = LIMITS_MAX.file_bytes


class Files:
    def __init__(self):
        self.state = State()
        self.state.version = 10
        self._numbers = count(1)
        assert self.change(MakeDirectory("/app", rights=ANNS)) == ""

    def apply(self, operation, rules=NEWEST_RULES):
        _, delivered = as_delivered(*checked_operation(operation))
        return self.state.apply(b"l" * 8, next(self._numbers), 0, delivered, rules)[0].code

    def change(self, *steps, caller=ROOT_CALLER, rules=NEWEST_RULES):
        return self.apply(Change(steps, caller), rules)

    def fill(self):
        """Leave no byte and no entry free."""
        assert self.change(Put("/app/log", bytes(100)), caller=ANN, rules=FIRST_RULES) == ""
        assert self.apply(SetLimits(FILE_BYTES, self.state.tree.bytes, self.state.tree.count)) == ""

    def limit(self, content):
        assert self.change(Put(QUOTAS, content)) == ""


FIRST_REPORT = MakeDirectory(SERVICES), MakeDirectory(NODES), Put(f"{NODES}/1", bytes(50))


@pytest.fixture
def full():
    files = Files()
    files.fill()
    return files


def test_own_records_and_their_directories_fit_into_full_files(full):
    assert full.change(*FIRST_REPORT, rules=FIRST_RULES) == "full"
    assert full.change(*FIRST_REPORT) == ""
    assert full.change(Put(f"{NODES}/1", b"")) == ""
    assert full.change(Put("/app/log", bytes(101)), caller=ANN) == "full"
    assert full.change(Put(f"{NODES}/1", bytes(FILE_BYTES))) == ""
    assert full.change(Put("/app/log", bytes(99)), Rename("/app/log", "/app/old"), caller=ANN) == ""


@pytest.mark.parametrize(
    "steps",
    [
        [Put("/app/new", b"")],
        [Put("/app/log", bytes(101))],
        [Put(f"{NODES}/2", b"x"), Put("/other", b"")],
        [Rename(f"{NODES}/1", "/app/taken")],
        [Rename(SERVICES, "/taken")],
        [Put(f"{NODES}/2", b"x"), Rename(f"{NODES}/2", "/app/taken")],
        [MakeLink(f"{NODES}/link", "1")],
        [Put(f"{NODES}/2", b"x", rights=ANNS)],
        [Put(f"{NODES}/2", b"x", rights=Rights(0o666))],
        [SetRights(f"{NODES}/1", owner="ann")],
        [SetRights(SERVICES, mode=0o777)],
        [MakeDirectory(GUESTS, rights=ANNS)],
        [MakeDirectory("/totemd-services-2")],
    ],
    ids=lambda steps: repr(steps)[:90],
)
def test_even_root_cannot_give_reserved_room_to_applications(full, steps):
    assert full.change(*FIRST_REPORT) == ""
    assert full.change(*steps) == "full"


def test_a_user_who_creates_a_directory_first_gets_no_room_and_takes_none():
    files = Files()
    assert files.change(SetRights("/", mode=0o777), *FIRST_REPORT, MakeDirectory(f"{NODES}/ann", rights=ANNS)) == ""
    assert files.change(MakeDirectory(GUESTS), Put(f"{NODES}/ann/a", b"junk"), caller=ANN) == ""
    files.fill()
    for step in Put(f"{GUESTS}/a", b""), Put(f"{NODES}/ann/a", b"more junk"), MakeDirectory(AGENTS):
        assert files.change(step, caller=ANN) == "full"
    assert files.change(Put(f"{GUESTS}/a", b"")) == "full"
    used = {names: amount for names, amount in own_records(files.state.tree).items() if amount.entries}
    assert used == {("totemd-services",): Amount(0, 1), ("totemd-services", "nodes"): Amount(50, 2)}


def test_nothing_counts_for_a_room_in_a_directory_that_others_can_write():
    files = Files()
    assert files.change(*FIRST_REPORT, SetRights(SERVICES, mode=0o777)) == ""
    assert not any(map(any, own_records(files.state.tree).values()))


def test_a_link_counts_with_its_target():
    files = Files()
    assert files.apply(SetLimits(FILE_BYTES, 3, 100)) == ""
    assert files.change(MakeLink("/app/link", "1234"), caller=ANN) == "full"


def test_a_room_ends_at_its_size_and_leaves_the_others_alone(full):
    assert full.change(*FIRST_REPORT, MakeDirectory(paths.LOGS)) == ""
    room = ROOM[paths.LOGS]
    for number in range(room.bytes // FILE_BYTES):
        assert full.change(Put(f"{paths.LOGS}/{number}", bytes(FILE_BYTES))) == ""
    assert full.change(Put(f"{paths.LOGS}/more", b"x")) == "full"
    codes = [full.change(Put(f"{paths.LOGS}/empty{number}", b"")) for number in range(room.entries)]
    assert codes.index("full") == room.entries - 1 - room.bytes // FILE_BYTES
    assert full.change(Put(f"{NODES}/2", bytes(FILE_BYTES))) == ""


@pytest.mark.parametrize("name", ["{}.img", "installer{}.run", "{}.note"])
def test_roots_other_files_leave_the_room_of_the_guests_records_alone(full, name):
    assert full.change(MakeDirectory(GUESTS), MakeDirectory(f"{GUESTS}/old")) == ""
    assert full.change(Put(f"{GUESTS}/a.run", b"")) == ""
    room = ROOM[GUESTS]
    large = [Put(f"{GUESTS}/{name.format(number)}", bytes(FILE_BYTES)) for number in range(room.bytes // FILE_BYTES)]
    empty = [Put(f"{GUESTS}/old/{number}.run", b"") for number in range(room.entries - 2 - len(large))]
    for step in large:
        assert full.change(step) == ""
    for first in range(0, len(empty), 500):
        assert full.change(*empty[first : first + 500]) == ""
    assert full.change(Put(f"{GUESTS}/old/0.run", b"x")) == "full"
    assert full.change(Put(f"{GUESTS}/b.qemu", b"")) == "full"
    assert full.change(Put(f"{GUESTS}/a.run", bytes(33)), Put(f"{GUESTS}/b.run", bytes(33))) == ""
    assert full.change(Put(f"{GUESTS}/a.note", bytes(2000))) == ""
    assert full.change(Put(f"{GUESTS}/.claims", bytes(2000))) == ""
    assert full.change(MakeDirectory(APPROVALS), Put(f"{APPROVALS}/a", bytes(100))) == ""
    assert full.change(Rename(f"{GUESTS}/a.note", f"{GUESTS}/a.txt")) == "full"


def test_the_rooms_hold_the_most_services_on_the_most_nodes():
    longest = tuple(f"{number:0250}" for number in range(SERVICE_PARTS_MAX))
    related = ("s" * 63,) * SERVICE_RELATIONS_MAX
    nodeids = (2**32 - 1,) * NODES_MAX
    definition = Definition(
        Resources(longest, shared=longest),
        supervision=Supervision(check_command="c" * SERVICE_COMMAND_MAX),
        acknowledged=("w" * 100,) * SERVICE_ACKNOWLEDGED_MAX,
        apart_from=related,
        after=related,
        prefer=nodeids,
        payloads=longest,
    )
    record_bytes = len(encode(OwnerRecord(Contender(), Terms(), reason="r" * 1000, pinned_by=longest)))
    amendments = 2 * reporter.AMENDMENTS_MIN
    report_bytes = reporter.REPORT_BYTES_MAX + amendments * reporter.AMENDMENT_BYTES_MAX
    log_bytes = SERVICE_LOG_LINES_MAX * (SERVICE_LOG_LINE_MAX + 1)
    needs = {
        paths.POLICY: Amount(FILE_BYTES, 1),
        paths.DEFINITIONS: Amount(SERVICES_MAX * len(encode(definition)), 1 + SERVICES_MAX),
        OWNERS: Amount(SERVICES_MAX * record_bytes, 1 + SERVICES_MAX),
        # Besides the reports: the stamps of timers, and a ledger of 4 KiB for a DRBD disk of each service.
        NODES: Amount(
            NODES_MAX * report_bytes + FILE_BYTES + SERVICES_MAX * 4096, 4 + NODES_MAX * (1 + amendments) + SERVICES_MAX
        ),
        # No failover depends on these logs.
        paths.LOGS: Amount(3 * SERVICES_MAX * log_bytes, 1 + 3 * SERVICES_MAX),
        paths.FENCE_DEVICES: Amount(NODES_MAX * definitions.BYTES_MAX, 1 + NODES_MAX),
        GUESTS: Amount(SERVICES_MAX * definitions.BYTES_MAX, 1 + SERVICES_MAX),
        RUNS: Amount(SERVICES_MAX * sum(RUN_RECORD_BYTES.values()), len(RUN_RECORD_BYTES) * SERVICES_MAX),
        CLAIMS: Amount(FILE_BYTES, 1),
        APPROVALS: Amount((SERVICES_MAX + NODES_MAX) * 256, 3 + SERVICES_MAX + NODES_MAX),
        AGENTS: Amount(SERVICES_MAX * definitions.BYTES_MAX, 1 + SERVICES_MAX),
    }
    for path, need in needs.items():
        assert need.bytes <= ROOM[path].bytes, path
        assert need.entries <= ROOM[path].entries, path
    # Nothing is written to the directory of inquiries any more.
    assert {row.path for row in RESERVED} <= ROOM.keys()


def test_a_change_that_arrives_during_a_state_transfer_has_the_same_rules():
    """FIL-46."""
    group = Mixed(CURRENT, PREVIOUS, CURRENT)
    group.end(3)
    group.settle()
    group.commit(1, Change((Put("/log", b"x"),)))
    group.commit(1, SetLimits(100, 1, 2))
    group.start(3)
    for _ in range(10_000):
        group.step()
        if group[1].replica.transfers.source:
            break
    ticket = group[1].replica.submit(Change((Put(QUOTAS, b"x"),)), group.now, 10)
    before = group[1].replica.state.version
    group.settle()
    assert group[1].answers[ticket].code == ""
    group.check_alike(1, 2, 3)
    # A replica that has diverged is repaired in a further round.
    assert epoch_of(group[3].replica.state.version) == epoch_of(before)


def test_the_journal_has_the_operation_as_it_was_sent_and_the_rules(monkeypatch):
    journaled = []
    save = Replica._save

    def note(replica, changes, cause=None):
        journaled.append(cause)
        save(replica, changes, cause)

    group = Mixed(CURRENT, CURRENT, CURRENT)
    monkeypatch.setattr(Replica, "_save", note)
    change = Change((Put("/log", b"x"),))
    group.commit(1, change)
    assert [(decode_operation(cause.operation), cause.rules) for cause in journaled] == [(change, RULES_OF_ROOMS)] * 3


def test_a_state_transfer_leaves_no_outdated_totals():
    group = Mixed(CURRENT, CURRENT, CURRENT)
    group.commit(1, Change((MakeDirectory("/app"), Put(QUOTAS, b"10 0 /app\n"))))
    group.commit(1, Change((Put("/app/a", bytes(10)),)))
    state = group[3].replica.state
    before = state.version, state.items(), {number: list(one.values()) for number, one in enumerate(state.tree.buckets)}
    group.commit(1, Change((Remove("/app/a"),)))
    state.load(*before)
    change = Change((Put("/app/b", b"x"),))
    assert state.apply(b"l" * 8, 1, 0, change, RULES_OF_ROOMS)[0].code == "full"


def test_all_flags_survive_in_a_full_list_of_groups():
    caller = Caller("ann", (*(f"g{number}" for number in range(GROUPS_MAX - 1)), "by:ann"))
    change = with_flag(Change((Rename("/a", "/b"),), caller), KEEPS_GROUPS)
    encoded, _ = as_delivered(*checked_operation(change))
    assert {KEEPS_GROUPS, KEEPS_MARKS, "by:ann"} < set(decode_operation(encoded).caller.groups)


def test_a_quota_limits_growth_by_any_step_and_user():
    files = Files()
    files.limit(b"10 3 /app\n4 0 /app/inner\n")
    assert files.change(MakeDirectory("/out"), Put("/out/big", bytes(7)), MakeDirectory("/app/inner")) == ""
    assert files.change(Put("/app/inner/a", bytes(5))) == "full"
    assert files.change(Put("/app/inner/a", bytes(4))) == ""
    ident = files.state.tree.at("/app/inner/a").ident
    for step in Put(ident, bytes(5)), Rename("/out/big", "/app/big"), Rename("/out", "/app/out"):
        assert files.change(step) == "full"
    assert files.change(MakeLink("/app/link", "1234567"), caller=ANN) == "full"
    assert files.change(Put("/app/b", bytes(6)), caller=ANN) == ""
    assert files.change(MakeDirectory("/app/c"), caller=ANN) == "full"
    assert files.change(Rename("/app/b", "/app/inner/b")) == "full"
    assert files.change(Put("/app/new", bytes(6)), Rename("/app/new", "/app/b"), caller=ANN) == ""
    assert files.change(Put("/app/c", bytes(99)), rules=FIRST_RULES) == ""
    # Beyond its quota, a directory can still be tidied.
    assert files.change(Rename("/app/c", "/app/d"), Put("/app/d", bytes(50))) == ""
    assert files.change(Remove("/app/d"), Put("/app/d", bytes(50))) == ""
    assert files.change(Rename("/app/d", "/out/d"), Put("/app/d", bytes(50))) == ""
    assert files.change(Remove("/app/d"), Put("/app/d", bytes(51))) == "full"


def test_a_quota_belongs_to_its_path():
    files = Files()
    files.limit(b"4 0 /a/b\n")
    assert files.change(MakeDirectory("/x"), MakeDirectory("/x/b"), Put("/x/b/big", bytes(5))) == ""
    assert files.change(Rename("/x", "/a")) == "full"
    assert files.change(MakeDirectory("/a"), Rename("/x/b", "/a/b")) == "full"


def test_quotas_need_a_file_of_roots_and_spare_the_clusters_records():
    content = b"1 1 /\n1 1 /totemd-services/nodes\n1 1 /guests/a\n-1 1 /a\n1 1 /\xff\n1 1 /a/..\nx\n1 0 /app/\n"
    assert quotas.parse(content) == {("app",): Amount(1, 0)}
    files = Files()
    files.limit(content)
    assert files.change(Put("/app/a", b"12")) == "full"
    assert files.change(SetRights(QUOTAS, owner="ann")) == ""
    assert files.change(Put("/app/a", b"12")) == ""


def test_the_room_of_runs_follows_each_kind_of_step():
    files = Files()
    path = f"{GUESTS}/a.run"
    assert files.change(MakeDirectory(GUESTS), MakeDirectory(f"{GUESTS}/old")) == ""
    for step, expected in [
        (Put(path, bytes(33)), Amount(33, 1)),
        (Put(path, bytes(65)), Amount()),
        (Put(path, bytes(3)), Amount(3, 1)),
        (SetRights(path, owner="ann"), Amount()),
        (SetRights(path, owner="root"), Amount(3, 1)),
        (SetRights(GUESTS, mode=0o777), Amount()),
        (SetRights(GUESTS, mode=0o755), Amount(3, 1)),
        (Rename(path, f"{GUESTS}/old/a.run"), Amount()),
        (Rename(f"{GUESTS}/old/a.run", f"{GUESTS}/a.note"), Amount(3, 1)),
        (MakeDirectory(path), Amount(3, 1)),
        (Remove(f"{GUESTS}/a.note"), Amount()),
    ]:
        assert files.change(step) == ""
        assert own_records(files.state.tree)[split(RUNS)] == expected, step
        # A replica that has just started must find the same.
        files.state.tree.totals.known.clear()
        assert own_records(files.state.tree)[split(RUNS)] == expected, step


def counted(tree, entry, *, only_roots):
    if only_roots and not is_root_only(entry):
        return 0, 0
    below = [counted(tree, child, only_roots=only_roots) for child in tree.children(entry)]
    return len(entry.data) + sum(size for size, _ in below), 1 + sum(entries for _, entries in below)


@pytest.mark.parametrize("seed", range(6))
def test_remembered_totals_equal_a_count(seed):
    random, files = Random(seed), Files()
    tree = files.state.tree
    tree.slice_entries = random.choice((1, 3, 1000))
    for _ in range(1500):
        operation = draw_operation(random, files.state)
        if not isinstance(operation, Change):
            continue
        if random.random() < 0.3:
            operation = Change((*operation.steps, Remove("/missing")), operation.caller)
        assert files.apply(operation) != "fault"
        directories = [entry for entry in tree.below(tree.at(ROOT)) if entry.kind == DIRECTORY]
        assert tree.totals.known.keys() <= {entry.ident for entry in directories}
        if random.random() < 0.05:
            tree.totals.known.clear()
        entry = random.choice(directories)
        total = tree.totals.of(tree, entry)
        assert (total.bytes, total.entries) == counted(tree, entry, only_roots=False)
        assert (total.root_bytes, total.root_entries) == counted(tree, entry, only_roots=True)
