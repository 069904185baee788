"""Which units belong to a service, for generated dependency graphs."""

import re
from itertools import pairwise
from pathlib import Path

import trio
from hypothesis import example, given
from hypothesis import strategies as st
from unit_models import REVERSE, describer, make_unit

from totemd.ha.core.model.definitions import Resources
from totemd.ha.runner.scope import Request, Role, note_awaited, resolve

OWN = [*(f"{letter}.service" for letter in "abcde"), "srv-a.mount", "srv-b.mount", "group.target"]
HOST = ["multi-user.target", "ssh.service", "dbus.service", "systemd-networkd.service"]
graphs = st.lists(
    st.tuples(st.sampled_from(OWN + HOST), st.sampled_from(sorted(REVERSE)), st.sampled_from(OWN + HOST)), max_size=25
)


def scopes(edges, *listed, guarded=(), shared=()):
    requests = [Request(name, Resources((name,), shared=shared), guarded) for name in listed]
    return list(trio.run(resolve, requests, describer(edges)).values())


def pulled(edges, roots, without=()):
    found = list(roots)
    for name in found:
        others = {other for one, kind, other in edges if one == name and kind in ("Wants", "Requires")}
        found.extend(others - {*found, *without})
    return set(found)


@given(graphs)
def test_whatever_a_member_starts_is_a_member_or_is_started_by_the_host(edges):
    (scope,) = scopes(edges, "a.service")
    booted = pulled(edges, HOST, without=["a.service"])
    booted |= {other for one, kind, other in edges if kind == "Triggers" and one in booted}
    assert scope.members.keys().isdisjoint(HOST)
    relied_on = {other for one, kind, other in edges if one in HOST[1:] and kind in ("Requires", "PartOf")}
    for one, kind, other in edges:
        if kind == "PartOf" and other in scope.members:
            assert one in (*scope.members, *HOST, *relied_on)
        elif kind != "PartOf" and one in scope.members:
            assert other in (*scope.members, *({*HOST, *relied_on} if kind == "Triggers" else booted))


@given(graphs)
def test_a_mere_dependency_that_the_host_starts_is_left_alone(edges):
    edges = [edge for edge in edges if edge[1] in ("Wants", "Requires")]
    booted = pulled(edges, HOST, without=["a.service"])
    assert scopes(edges, "a.service")[0].members.keys() == pulled(edges, ["a.service"], without=booted)


@given(graphs)
@example(
    [
        ("a.service", "Requires", "srv-a.mount"),
        ("b.service", "Requires", "c.service"),
        ("srv-a.mount", "PartOf", "c.service"),
        ("multi-user.target", "Requires", "srv-a.mount"),
    ]
)
def test_two_services_share_no_unit_and_a_common_mount_is_a_conflict(edges):
    first, second = scopes(edges, "a.service", "b.service")
    assert first.members.keys().isdisjoint(second.members)
    for scope, rival in ((first, second), (second, first)):
        needs = {other for one, kind, other in edges if one in scope.members and kind in ("Wants", "Requires")}
        assert scope.conflicts or not any(name.endswith(".mount") for name in needs & rival.members.keys())


@given(graphs, st.sampled_from(OWN[1:]))
def test_enabling_a_member_does_not_release_it_but_sharing_does(edges, name):
    members = scopes(edges, "a.service")[0].members.keys()
    enabled = [*edges, ("multi-user.target", "Wants", name)]
    assert scopes(enabled, "a.service", guarded=members)[0].members.keys() >= members
    assert name not in scopes(edges, "a.service", guarded=members, shared=(name,))[0].members


def test_the_runner_keeps_the_boot_targets_loaded():
    """systemd drops an unloaded target from WantedBy=, so that the host's units would look like mere dependencies."""
    text = (Path(__file__).parents[2] / "packaging/systemd/totemd-services.service").read_text()
    referenced = " ".join(re.findall(r"(?m)^ReloadPropagatedFrom=(.*)", text)).split()
    assert {"default.target", "multi-user.target"} <= set(referenced)
    # With a reload command, the reference would have an effect.
    assert "ExecReload=" not in text


def test_an_encrypted_disk_is_closed_with_its_mount():
    chain = ["a.service", "srv-a.mount", "dev-mapper-a.device", "systemd-cryptsetup@a.service"]
    (scope,) = scopes([(one, "Requires", other) for one, other in pairwise(chain)], "a.service")
    assert [unit.name for unit in scope.stop_order()] == [name for name in chain if not name.endswith(".device")]


def test_services_on_one_disk_are_reported():
    async def describe(name):
        return make_unit(name, What=f"/dev/sd{name[0]}", Type="btrfs")

    found = trio.run(resolve, [Request(name, Resources((f"{name}.mount",))) for name in ("a1", "a2", "b")], describe)
    ids = [caveat.id for scope in found.values() for caveat in scope.caveats]
    assert ids == ["common-disk:a1.mount", "common-disk:a2.mount"]


def test_a_mount_that_the_host_automounts_is_reported():
    edges = [("multi-user.target", "Wants", "srv-a.automount"), ("srv-a.automount", "Triggers", "srv-a.mount")]
    (scope,) = scopes([*edges, ("a.service", "Requires", "srv-a.mount")], "a.service")
    assert [caveat.id for caveat in scope.caveats] == ["unmanaged-mount:srv-a.mount"]


def test_a_dependency_that_the_host_starts_is_reported_only_if_it_may_do_the_work():
    def caveats(member, dependency):
        (scope,) = scopes([("multi-user.target", "Wants", dependency), (member, "Wants", dependency)], member)
        return [caveat.id for caveat in scope.caveats]

    assert caveats("group.target", "b.service") == ["unmanaged-service:b.service"]
    assert caveats("group.target", "b.socket") == []
    assert caveats("a.service", "b.service") == []


def test_the_parts_and_the_sockets_of_a_member_are_members():
    edges = [
        ("b.service", "PartOf", "a.service"),
        ("a.socket", "Triggers", "a.service"),
        ("multi-user.target", "Wants", "a.socket"),
    ]
    assert scopes(edges, "a.service")[0].members.keys() == {"a.service", "b.service", "a.socket"}


def test_a_required_mount_and_a_wanted_part_must_stay_active():
    edges = [
        ("a.service", "Requires", "srv-a.mount"),
        ("a.service", "Wants", "b.service"),
        ("b.service", "PartOf", "a.service"),
        ("a.service", "Requires", "c.service"),
        ("a.service", "Wants", "srv-b.mount"),
    ]
    (scope,) = scopes(edges, "a.service")
    assert {name: member.role for name, member in scope.members.items()} == {
        "a.service": Role.WORKER,
        "srv-a.mount": Role.WORKER,
        "b.service": Role.WORKER,
        "c.service": Role.NEEDED,
        "srv-b.mount": Role.OPTIONAL,
    }


def test_a_unit_is_bound_to_the_mounts_that_are_listed_before_it():
    listed = ("srv-a.mount", "a.service", "srv-b.mount", "b.service")
    scope = trio.run(resolve, [Request("web", Resources(listed))], describer([]))["web"]
    assert scope.bindings == {"a.service": ["srv-a.mount"], "b.service": ["srv-a.mount", "srv-b.mount"]}


@given(st.permutations(OWN), st.sets(st.tuples(st.integers(0, len(OWN) - 1), st.integers(0, len(OWN) - 1))))
def test_a_unit_stops_before_those_that_it_is_ordered_after(names, pairs):
    ordered = [(names[later], "After", names[earlier]) for later, earlier in pairs if later > earlier]
    (scope,) = scopes([*ordered, *(("a.service", "Wants", name) for name in OWN)], "a.service")
    order = [unit.name for unit in scope.stop_order()]
    assert sorted(order) == sorted(OWN)
    assert all(order.index(later) < order.index(earlier) for later, _, earlier in ordered)


@given(graphs, st.lists(st.sampled_from(OWN), min_size=1, unique=True), st.data())
def test_a_restart_keeps_all_mounts_or_nothing_and_no_binding_is_circular(edges, listed, data):
    scope = trio.run(resolve, [Request("web", Resources(tuple(listed)))], describer(edges))["web"]
    failed = data.draw(st.sets(st.sampled_from(sorted(scope.members)), max_size=2))
    kept = scope.kept_in_restart(failed)
    assert kept.isdisjoint(failed)
    assert not kept or kept >= {name for name in scope.members if name.endswith(".mount")}
    for one, kind, other in edges:
        assert not (kind in ("Requires", "PartOf") and one in kept and other in scope.members.keys() - kept)
        assert not (kind == "Requires" and one in scope.bindings.get(other, ()))


@given(graphs, st.permutations(OWN[:5]), st.lists(st.sampled_from(OWN), min_size=2, max_size=2, unique=True), st.data())
def test_ending_services_keep_their_units_and_the_next_ones_know_it(edges, names, later_units, data):
    """OWN-38, for two services that end and two that follow, in any rank."""
    former = [Request(f"old-{name}", Resources((name,))) for name in names[:2]]
    later = [Request(f"new-{name}", Resources((name,))) for name in later_units]
    before = trio.run(resolve, former, describer(edges))
    ending = [Request(one.name, one.resources, (), tuple(before[one.name].members), is_ending=True) for one in former]
    requests = data.draw(st.permutations(ending + later))
    here = trio.run(resolve, requests, describer(edges))
    elsewhere = trio.run(resolve, [one for one in requests if one in later], describer(edges))
    note_awaited(requests, here, elsewhere)

    members = [unit for scope in here.values() for unit in scope.members]
    assert len(members) == len(set(members))
    for one in ending:
        assert here[one.name].members.keys() >= set(one.started)
        assert not here[one.name].awaited
    for one in later:
        wanted = elsewhere[one.name].members
        kept = {unit: other.name for other in ending for unit in here[other.name].members if unit in wanted}
        assert here[one.name].awaited == kept
