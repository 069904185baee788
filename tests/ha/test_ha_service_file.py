"""The file of services: its format, and what applying it decides."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd import __version__
from totemd.admin.errors import CommandError
from totemd.admin.service_files import node_names, with_node_ids
from totemd.client.errors import Refused
from totemd.client.records import Votes
from totemd.documents import InvalidDocument, encode
from totemd.ha.admin import access
from totemd.ha.admin.applying import submit_file
from totemd.ha.admin.file_plan import FileProposal
from totemd.ha.admin.operations import Admin
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS
from totemd.ha.core.model.reports import Fitness, ManagedUnit, NodeReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.forecast.voters import Replica
from totemd.ha.service_file.reading import parse
from totemd.ha.service_file.writing import export
from totemd.ha.settings import BLANK, BY_KEY, DEFAULTS, settings_of, with_values
from totemd.ha.status import View
from totemd.ownership.migration import Manner
from totemd.ownership.rules import AUTOMATIC, FOLLOWING, MANUAL, UNFENCED, Contender, OwnerRecord
from totemd.record import replace
from totemd.releases import CURRENT, PREVIOUS, ClusterVersion, ProgramVersion
from totemd.written import decode_text

NAMES = {1: "hake", 2: "ling", 3: "1"}
WEB = '[service.web]\nunit = "web"\n'
DB = '[service.db]\nunit = "db"\n'


class Cluster:
    """The services' files in memory. It stands in for `Access`, and for the nodes that are asked."""

    def __init__(self, version=__version__):
        self.version = version
        self.documents = {}
        self.transactions = []
        self.inquiries = []
        self.objections = ()
        self.objections_beside = ()
        self.silent = set()
        self.conditions = {}

    def define(self, name, on=0, **values):
        definition = with_values(BLANK, {"units": (f"{name}.service",), **values})
        self.documents[f"{DEFINITIONS}/{name}"] = definition
        self.documents.pop(f"{OWNERS}/{name}", None)
        if on:
            owner = Contender(f"runner{on}", on)
            self.documents[f"{OWNERS}/{name}"] = OwnerRecord(owner, definition.terms, state="running")

    @property
    def definitions(self):
        return {Path(path).name: stored for path, stored in self.documents.items() if path.startswith(DEFINITIONS)}

    def view(self):
        fitness = tuple(
            Fitness(name, stored.revision, conditions=self.conditions.get(name, ()))
            for name, stored in self.definitions.items()
        )
        files = {path: (1, encode(document)) for path, document in self.documents.items()}
        for nodeid in NAMES:
            files[f"{NODES}/{nodeid}"] = (
                1,
                encode(NodeReport(f"runner{nodeid}", services=fitness, version=self.version)),
            )
        nodes = [
            SimpleNamespace(nodeid=nodeid, name=name, address="", links=(), votes=1) for nodeid, name in NAMES.items()
        ]
        ring = SimpleNamespace(
            provider="corosync_votequorum", nodeid=1, members=nodes, quorate=True, quorum_overlap="", witness=None
        )
        ring.cluster_version = ClusterVersion.of([ProgramVersion(2, "ling", "totemd", self.version, is_present=True)])
        ring.votes = Votes(3, 3, 3, 2)
        replicas = [Replica(nodeid, True) for nodeid in (1, 2, 3)]
        return View(Snapshot(files), ring, nodes, {f"runner{nodeid}": nodeid for nodeid in NAMES}, "", replicas)

    current_view = view

    def review(self, view, writes):
        pass

    def write(self, decide):
        writes = decide(self.view())
        if not writes:
            return 0
        self.transactions.append(writes)
        self.documents = {path: document for path, document in (self.documents | writes).items() if document}
        return len(self.transactions)

    def _ask(self, view, inquiries):
        self.inquiries += inquiries
        return {inquiry.name: dict.fromkeys(NAMES.keys() - self.silent, self._assess(inquiry)) for inquiry in inquiries}

    def _assess(self, inquiry):
        units = [ManagedUnit(unit, disk=unit.startswith("sd")) for unit in inquiry.definition.resources.units]
        units += [ManagedUnit("helper.service") for unit in units if unit.name.startswith("needy")]
        disks = tuple(unit.name[:3] for unit in units if unit.disk)
        objections = self.objections_beside if inquiry.beside else self.objections
        return Assessment(objections=objections, units=tuple(units), mounted_disks=disks)

    def apply(self, text, meanwhile=lambda: None, **options):
        """Return the effect on each service that differs."""
        file = with_node_ids(self.view(), parse(decode_text(text.encode(), "f"), "f"))
        self.plan, _ = submit_file(self, FileProposal(file, **options), self._ask, lambda _: meanwhile(), self.wait)
        return {difference.name: difference.effect for difference in self.plan.differences({})}

    def wait(self, pending):
        """Let the owners release the services that are to stop."""
        for name, definition in self.definitions.items():
            if not definition.started:
                self.documents.pop(f"{OWNERS}/{name}", None)
        assert not pending(self.view())

    def refuses(self, text, message, **options):
        count = len(self.transactions)
        with pytest.raises((Refused, InvalidDocument, CommandError), match=message):
            self.apply(text, **options)
        assert len(self.transactions) == count


@pytest.fixture
def cluster():
    return Cluster()


def tuples(*choices):
    return st.lists(st.sampled_from(choices), max_size=3, unique=True).map(tuple)


TEXT = st.text(st.sampled_from("\"'\\#[]{}= \ufffd") | st.characters(categories=("L", "N", "P", "S")), max_size=12)
BY_TYPE = {bool: st.booleans(), float: st.floats(20, 500) | st.just(120.0), int: st.integers(1, 1000)}
VALUES = {key: BY_TYPE.get(type(default)) for key, default in DEFAULTS.items()} | {
    "units": tuples("a\\x2db.mount", "ha-qemu@vm.service", "x" * 200 + ".timer").map(lambda more: ("a.service", *more)),
    "addresses": tuples("192.0.2.10/24", "2001:DB8:0::1/64"),
    "shared": tuples("z.target", "b.service"),
    "payloads": tuples("docker:web", "compose:shop/db", "libvirt:a guest"),
    "check": st.just('http://a/"#x'),
    "check_command": TEXT.map("x{}".format),
    "follow": st.sampled_from(["HTTP://a/", "check-command"]),
    "interface": st.just("eth0.1"),
    "fencing": st.sampled_from(["none", "power"]),
    "migration_network": st.just("10.0.0.0/8"),
    "watchdog_s": st.integers(501, 3600),
    "memory_mib": st.sampled_from([1, 1024, 1 << 30]),
    **dict.fromkeys(("prefer", "allow"), st.lists(st.sampled_from([1, 2, 3, 9, 2**32]), max_size=4).map(tuple)),
    **dict.fromkeys(("after", "apart_from"), tuples("gone", "away")),
    "acknowledged": tuples("mount:a.mount", "unobserved:2", "missing:/a b,\x1b\n", "old"),
    "mode": st.sampled_from([AUTOMATIC, MANUAL, FOLLOWING, UNFENCED]),
    **dict.fromkeys(("started", "maintenance"), st.booleans()),
    **dict.fromkeys(("request", "target", "restart"), st.integers(0, 3)),
}


@given(st.fixed_dictionaries({}, optional=VALUES) | st.fixed_dictionaries(VALUES))
def test_applying_an_export_changes_nothing(values):
    """The definitions of earlier releases lack some fields, and need not pass today's checks for a change."""
    if values.get("follow") == "check-command":
        values.setdefault("check_command", "true")
    cluster = Cluster()
    cluster.define("web", **values)
    # Only a service that has run may start after one that is gone.
    cluster.documents[f"{OWNERS}/web"] = OwnerRecord(Contender(), BLANK.terms, ran_on=1)
    view = cluster.view()
    text = export(view.snapshot.definitions, node_names(view))
    assert cluster.apply(text, prune=True, is_token=True) == {}
    assert not cluster.transactions
    read = DEFAULTS | parse(export(cluster.definitions, {}), "f").services["web"].settings
    for key, value in settings_of(cluster.definitions["web"]).items():
        assert read[key] == (tuple(sorted(value)) if key in ("after", "apart_from") else value)


def test_toml_1_1_is_read():
    newer = '[service]\nweb = {\n  unit = "web", # }\n  check-command = "test \\x41",\n}\n'
    older = f'{WEB}check-command = "test A"'
    assert parse(newer, "f").services["web"].settings == parse(older, "f").services["web"].settings
    with pytest.raises(InvalidDocument, match="f, line 6: invalid name"):
        parse(f'{newer}"\\e" = {{}}', "f")


def test_an_export_has_none_of_the_additions_of_toml_1_1(cluster):
    """The previous release reads only TOML 1.0, which has no \\e, no \\x and no inline tables of several lines."""
    cluster.define("web", acknowledged=("missing:" + "".join(map(chr, range(300))),))
    text = export(cluster.definitions, {})
    assert set(re.findall(r"\\(.)", text)) == {"\\", '"', "U"}
    assert "= {" not in text


def test_no_truncated_export_changes_anything(cluster):
    cluster.define("db")
    cluster.define("web", watchdog_s=30)
    text = export(cluster.definitions, {}).rstrip()
    for length in range(0, len(text), 3):
        cluster.refuses(text[:length], "cut off|defines no service", prune=True)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('adress = "192.0.2.1/24"', "did you mean address"),
        ('address = "192.0.2.1"', "prefix length"),
        ("grace = 10s", "invalid TOML"),
        ('grace = "1h30"', "a time like"),
        ("grace = nan", "too large"),
        ("watchdog = true", "number of seconds"),
        ("watchdog = 10.5", "whole number"),
        ("check-failures = 0", "1 to 1000"),
        ('failback = "no"', "true or false"),
        ("failback = true", "needs --prefer"),
        ('units = "b"', "already set in line 8"),
        ('unit = "b"', "several values"),
        ("started = false", "no live state"),
        ('prefer = ["cod"]', "not a node"),
        ("prefer = [true]", "expected a list"),
        ("allow = 9", "not in this cluster"),
        ('after = "cod"', "no service 'cod'"),
        ('interface = "eth0"', "needs --address"),
        ('address = "192.0.2.9/25"', "belongs to service db"),
        ('acknowledge = "unobserved:2"', "one incident"),
        ('acknowledge = "unfenced"', "takes ids"),
        ("[services.x]", "service.web"),
        ('[service."a\\u001b"]', "invalid name"),
        ("[service.empty]", "needs 1 to"),
    ],
)
def test_an_error_names_its_line_and_changes_nothing(cluster, line, message):
    decoys = '[service]\ndb.check-command = """\n[service.web] \\" #"""\ndb."address" = [ # ]\n"192.0.2.9/24",\n]\n'
    cluster.refuses(f"{decoys}{WEB}{line}\n", f"f, line 9: .*{message}")


def test_the_manuals_file_is_stored_in_one_transaction(cluster):
    page = (Path(__file__).parents[2] / "docs/services-in-a-file.md").read_text()
    text = re.search(r"(?s)```toml\n(.*?)```", page)[1].replace('"hake"', "1")
    assert set(cluster.apply(text, dry_run=True).values()) == {"start"}
    assert not cluster.transactions
    assert cluster.apply(text).keys() == cluster.definitions.keys() == {"web", "shop", "vm1"}
    assert cluster.apply(text) == {}
    assert len(cluster.transactions) == 1


def test_omitted_settings_get_the_defaults_that_suit_the_whole_file(cluster):
    cluster.define("vm", units=("ha-qemu@vm.service",), check="tcp://a:1", prefer=(2,))
    text = f'[service.vm]\nunit = "ha-qemu@vm"\nwatchdog = 30\n{DB}watchdog = 6\n[service.nfs]\nunit = "nfs.mount"'
    cluster.apply(text)
    expected = {"units": ("ha-qemu@vm.service",), "watchdog_s": 30, "grace_s": 10, "stop_s": 5}
    assert settings_of(cluster.definitions["vm"]) == DEFAULTS | expected
    assert cluster.definitions["nfs"].terms == BLANK.terms
    assert cluster.apply(text) == {}


def test_services_are_checked_against_each_other_as_they_will_be(cluster):
    cluster.apply(f'{WEB}after = "db"\n{DB}')
    cluster.apply(f'{DB}after = "web"\n{WEB}')
    cluster.refuses(f'{WEB}after = "db"', "cycle")
    cluster.refuses(f'{DB}after = "web"', "line 3.*--prune would remove", prune=True)
    cluster.refuses(f"{WEB}watchdog = 5\n{DB}watchdog = 30\nstop-timeout = 9", "which they share")


@pytest.mark.parametrize(
    ("lines", "effect"),
    [
        ('check = "tcp://a:1"', "none"),
        ("prefer = 2", "none"),
        ('address = "192.0.2.1/24"', "none"),
        ('shared = "b.service"', "restart"),
        ("allow = 2", "move"),
        ("prefer = 2\nfailback = true", "move"),
        ('follow = "test -e /x"', "may-move"),
    ],
)
def test_the_effect_on_a_running_service(cluster, lines, effect):
    cluster.define("web", on=1)
    assert cluster.apply(WEB + lines) == {"web": effect}


@pytest.mark.parametrize(
    ("line", "effect"), [("watchdog = 30", "move"), ('address = "192.0.2.1/24"', "move"), ("allow = [1, 2]", "none")]
)
def test_the_effect_of_settings_that_the_owner_cannot_meet(cluster, line, effect):
    answers = {1: Assessment(problem="no such device"), 2: Assessment()}
    cluster._ask = lambda _, inquiries: {inquiry.name: answers for inquiry in inquiries}
    cluster.define("web", on=1)
    assert cluster.apply(WEB + line) == {"web": effect}


@pytest.mark.parametrize(("problem", "line"), [("not installed", ""), ("", "allow = 1")])
def test_a_service_that_no_allowed_node_can_run_stops(cluster, problem, line):
    answers = {1: Assessment(problem="not installed"), 2: Assessment(problem=problem)}
    cluster._ask = lambda _, inquiries: {inquiry.name: answers for inquiry in inquiries}
    cluster.define("web", on=1)
    assert cluster.apply(f'[service.web]\nunit = "wbe"\n{line}', force=True, acknowledged=("no-guard:3",)) == {
        "web": "stop"
    }


@pytest.mark.parametrize(
    ("hosts", "effect"), [((1, 2, 3), "none"), ((2, 1), "none"), ((2,), "none"), ((), "none"), ((1, 3), "restart")]
)
def test_only_an_address_that_replaces_another_restarts_the_units(hosts, effect):
    cluster = Cluster("0.6.0")
    cluster.define("web", on=1, addresses=("192.0.2.1/24", "192.0.2.2/24"))
    assert cluster.apply(f"{WEB}address = {[f'192.0.2.{host}/24' for host in hosts]}") == {"web": effect}
    assert any(node.stops for node in cluster.plan.previews["web"].nodes) == (effect == "restart")


def test_a_rename_without_prune_gets_advice_that_works(cluster):
    renamed = WEB.replace("service.web", "service.www")
    cluster.define("web", on=1)
    cluster.refuses(renamed, "line 2: .*not in the file.*with --prune")
    assert cluster.apply(renamed, prune=True) == {"www": "start", "web": "stop"}


def test_live_state_stays(cluster):
    cluster.define("db", started=False, acknowledged=("unobserved:2", "frozen:a"))
    cluster.define("web", on=1, request=1, target=2, manner=Manner.LIVE)
    cluster.apply(f"{WEB}memory = 1\n{DB}memory = 1")
    assert (cluster.definitions["db"].started, cluster.definitions["db"].acknowledged) == (False, ("unobserved:2",))
    assert (cluster.definitions["web"].target, cluster.definitions["web"].manner) == (2, Manner.LIVE)
    cluster.define("web", on=1, target=2)
    cluster.apply(f"{WEB}memory = 1")
    assert cluster.definitions["web"].target == 0
    cluster.define("web", maintenance=True)
    cluster.refuses(f"{WEB}memory = 1", "maintenance is on", dry_run=True)
    cluster.refuses(DB, "maintenance is on", prune=True, dry_run=True)


def test_a_file_gives_and_takes_back_an_acknowledgement_without_a_request(cluster):
    text = '[service.db]\nunit = "sda.mount"\n'
    for line, ids in (("", ()), ('acknowledge = "unfenced:sda.mount"', ("unfenced:sda.mount",)), ("", ())):
        assert cluster.apply(text + line)
        assert (cluster.definitions["db"].acknowledged, cluster.definitions["db"].request) == (ids, 1)
        assert not cluster.apply(text + line)


def test_a_payload_is_named_without_a_restart(cluster):
    cluster.define("web", on=1)
    text = WEB + 'payload = ["compose:shop/web", "libvirt:a guest"]'
    assert cluster.apply(text, is_token=True) == {"web": "none"}
    assert cluster.inquiries[0].definition.payloads == ("compose:shop/web", "libvirt:a guest")
    cluster.refuses(WEB + 'payload = "shop"', "line 3.*compose:PROJECT")


@pytest.mark.parametrize(
    ("first", "second"),
    [("docker:a", "docker:a"), ("compose:a", "compose:a/db"), ("compose:a/db", "compose:a")],
)
def test_a_payload_belongs_to_one_service_and_passes_once_that_has_stopped(first, second):
    cluster = Cluster("0.6.0")
    both = f'{DB}payload = "{first}"\n{WEB}payload = "{second}"'
    passed = f'{DB}{WEB}payload = "{second}"'
    cluster.refuses(both, "belongs to service db", force=True)
    cluster.define("db", on=1, payloads=(first,))
    cluster.refuses(both, "service web: .*belongs to service db", force=True)
    assert cluster.apply(passed) == {"db": "restart", "web": "start"}
    assert [len(writes) for writes in cluster.transactions] == [1, 2]
    # A definition that was written by hand is not obeyed.
    cluster.define("worker", payloads=(first,))
    assert list(cluster.view().snapshot.invalid) == [f"{DEFINITIONS}/worker"]


def test_each_unit_that_uses_an_engine_needs_a_name_or_its_own_acknowledgement():
    cluster = Cluster("0.6.0")
    uses = {"a.service": "runs `docker start`: --payload docker:a", "b.service": ""}
    units = tuple(ManagedUnit(name, may_return=True, engine_use=text) for name, text in uses.items())
    cluster._assess = lambda _: Assessment(units=units)
    cluster.refuses(WEB, "a.service needs --payload .* runs `docker start`: --payload docker:a")
    cluster.refuses(WEB + 'acknowledge = "unfenced:a.service/engine"', "b.service needs --payload")
    assert cluster.apply(WEB + 'payload = "docker:a"') == {"web": "start"}


def test_services_can_divide_a_compose_project():
    cluster = Cluster("0.6.0")
    text = f'{DB}payload = "compose:a/db"\n{WEB}payload = ["compose:a/web", "docker:a"]'
    assert cluster.apply(text) == {"db": "start", "web": "start"}


def test_a_payload_stays_named_while_an_absent_owner_may_run_it():
    cluster = Cluster("0.6.0")
    cluster.define("web", on=9, payloads=("compose:a/db",))
    cluster.refuses(WEB, "compose:a/db may still be active")
    assert cluster.apply(WEB + 'payload = "compose:a"').keys() == {"web"}


@pytest.mark.parametrize("rest", ["", DB])
def test_a_pulled_in_unit_counts_as_free_only_while_its_service_stays_stopped(cluster, rest):
    def start():
        cluster.define("db", on=1, units=("needy.service",))

    text = f'[service.new]\nunit = "helper"\n{rest}'
    start()
    cluster.apply(text, prune=True, dry_run=True)
    assert not cluster.inquiries[0].beside
    cluster.define("db", started=False, units=("needy.service",))
    cluster.refuses(text, "changed service db meanwhile", prune=True, meanwhile=start)


def test_a_pruned_service_is_deleted_only_once_it_has_stopped(cluster):
    admin = Admin(None, None)
    admin._access = cluster
    cluster.define("web")
    cluster.define("db", on=1)
    cluster.define("idle", started=False, after=("db",))
    assert cluster.apply(WEB) == {}
    assert cluster.apply(WEB, prune=True) == {"db": "stop", "idle": "none"}
    assert {name: stored.started for name, stored in cluster.definitions.items()} == {"web": True, "db": False}
    for state in ({"on": 1, "started": False}, {"on": 1}, {"after": ("idle",)}):
        cluster.define("idle", started=False)
        cluster.define("db", **state)
        with pytest.raises(Refused):
            admin.remove_once_stopped(["db"], 0, print)
    cluster.define("db", started=False)
    admin.remove_once_stopped(cluster.plan.stopping, 0, print)
    assert "db" not in cluster.definitions


def test_a_pruned_service_stays_if_someone_starts_it_after_its_stop(cluster):
    admin = Admin(None, None)
    admin._access = cluster
    admin.wait = lambda *_: cluster.define("db")
    with pytest.raises(Refused):
        admin.remove_once_stopped(["db"], 0, print)
    assert "db" in cluster.definitions


def test_a_concurrent_change_is_not_overwritten(cluster):
    text = f"{WEB}memory = 1"
    cluster.define("web")
    cluster.refuses(text, "someone else", meanwhile=lambda: cluster.define("web", memory_mib=2))
    cluster.refuses(text, "someone else", meanwhile=lambda: cluster.define("db"), prune=True)
    cluster.apply(text, meanwhile=lambda: cluster.define("web", memory_mib=2, started=False))
    assert not cluster.definitions["web"].started
    assert cluster.apply(WEB, meanwhile=lambda: cluster.define("web")) == {}


def test_the_refusals_of_a_single_change_apply(cluster, monkeypatch):
    cluster.define("db", check_command="true")
    for text in (DB, f'{WEB}check-command = "id"', f'{WEB}follow = "id -u"'):
        cluster.refuses(text, "only root", is_token=True, dry_run=True)
    monkeypatch.setitem(BY_KEY, "memory_mib", replace(BY_KEY["memory_mib"], since=CURRENT))
    Cluster(f"{PREVIOUS}.0").refuses(f"{WEB}memory = 1", "line 3.*--memory")
    cluster.objections = ("ssh would stop",)
    cluster.refuses(WEB + DB, "line 1.*ssh would stop")
    cluster.refuses(WEB, "ssh would stop", dry_run=True)
    for limit, value in (("WRITES_MAX", 1), ("MESSAGE_SIZE_MAX", 1000)):
        monkeypatch.undo()
        monkeypatch.setattr(access, limit, value)
        cluster.refuses(WEB + DB, "one transaction", force=True, dry_run=True)
    assert cluster.apply(WEB, force=True)


@pytest.mark.parametrize("units", [("needy1", "needy2"), ("sda-x.mount", "sda-y.mount")])
def test_new_services_with_something_in_common_are_examined_together(cluster, units):
    text = WEB + '[service.a]\nunit = "{}"\n[service.b]\nunit = "{}"'.format(*units)
    cluster.objections = ("alone",)
    cluster.objections_beside = ("together",)
    cluster.refuses(text, "service a: .*alone.*together")
    pairs = {(inquiry.name, other.name) for inquiry in cluster.inquiries for other in inquiry.beside}
    assert pairs == {("a", "b"), ("b", "a")}


def test_no_restart_of_a_service_that_would_wait_for_a_stopped_one(cluster):
    cluster.define("web", on=1)
    cluster.define("disk", started=False)
    cluster.refuses(f'{WEB}shared = "x"\nafter = "db"\n{DB}after = "disk"', "without disk, which is stopped")


def test_new_units_need_an_answer_or_an_acceptance_for_each_node(cluster):
    """OWN-45."""
    cluster.define("db")
    cluster.silent = {2, 3}
    both = "--acknowledge no-guard:2 --acknowledge no-guard:3"
    for options in ({}, {"force": True}, {"dry_run": True}):
        cluster.refuses(WEB + DB, f"service web: .*{both}", **options)
    cluster.refuses(WEB, "and add --acknowledge no-guard:3", acknowledged=("no-guard:2",))
    cluster.apply(WEB + DB + 'allow = "hake"', acknowledged=("no-guard:2", "no-guard:3"))
    web, db = cluster.definitions["web"], cluster.definitions["db"]
    assert (web.guards_since, web.acknowledged) == (web.revision, ("no-guard:2", "no-guard:3"))
    assert (db.guards_since, db.acknowledged) == (0, ())

    more = '[service.web]\nunit = ["web", "more"]\n'
    cluster.refuses(more, both)
    cluster.silent = {3}
    cluster.apply(more, acknowledged=("no-guard:3",))
    assert cluster.definitions["web"].acknowledged == ("no-guard:3",)
    assert cluster.definitions["web"].guards_since > web.revision
    assert cluster.apply(WEB + '[service.ip]\naddress = "192.0.2.1/24"').keys() == {"web", "ip"}
