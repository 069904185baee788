"""No client of the store but a runner or a service operation can change the live state of services."""

import json
from contextlib import suppress
from dataclasses import replace

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.client import open_files
from totemd.client.api_tokens import authenticate
from totemd.client.errors import Refused
from totemd.documents import decode, encode
from totemd.files.trust import root_only
from totemd.ha.core.model.paths import DEFINITIONS, LOGS, NODES, OWNERS, POLICY, ROOT
from totemd.ownership.rules import OwnerRecord, Terms, reservation
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.slow]

ADD = "service add web --unit nginx --prefer hake,ling --grace 60"
RECORD = f"{OWNERS}/web"
PLACES = (
    *(ROOT, OWNERS, RECORD, f"{OWNERS}/db", NODES, f"{NODES}/1", f"{NODES}/9", LOGS, f"{LOGS}/web.1"),
    *("/d", "/d/owners", "/d/owners/web", "/f"),
)


def live_state(files):
    """Return what the runners read: the trusted live files with their versions, and whether there are others."""
    entries = [files.stat(ROOT), *files.list(ROOT, whole=True)]
    trusted = {one.path for one in root_only(entries)}
    live = (one for one in entries if one.path.startswith((OWNERS, NODES)))
    return {one.path: (one.ident, one.path in trusted, one.kind == "directory" or one.version) for one in live}


def steps_on(files):
    existing = {one.path: one for one in (files.stat(ROOT), *files.list(ROOT, whole=True)) if one.path in PLACES}
    spelling = st.sampled_from(("{}", "/{}/", "/.{}"))
    path = st.builds(str.format, spelling, st.sampled_from(PLACES))
    target = path | st.sampled_from([one.ident for one in existing.values()])
    version = st.sampled_from([None, 0, *(one.version for one in existing.values())])
    data = st.sampled_from([b"", files.get(RECORD).data, encode(reservation(2, Terms(), existing[RECORD].version))])
    rights = {"mode": st.none() | st.integers(0, 0o777), "owner": st.sampled_from([None, "root", "alice"])}

    def step(do, **parts):
        return st.fixed_dictionaries({"do": st.just(do), **parts})

    return st.one_of(
        step("put", path=target, data=data, if_version=version, **rights),
        step("remove", path=target, whole=st.booleans(), if_version=version),
        step("rename", path=target, to=path),
        step("rights", path=target, mtime_ns=st.none() | st.just(1), **rights),
        step("directory", path=path, may_exist=st.booleans(), **rights),
        step("link", path=path, to=st.just("x")),
    )


@pytest.mark.gate
@pytest.mark.parametrize("who", ["root", "token"])
def test_no_generated_transaction_disturbs_a_running_service(site, who):
    site.changes(ADD)
    retry_until("all reports", lambda: all(not node["problem"] for node in site.services()["web"]["nodes"]))
    token = site.services()["web"]["token"]
    with open_files(site.tope.store.socket) as files:
        if who == "token":
            files.call(authenticate(json.loads(site.ctl("token create guard --role admin --json").out)["token"]))
        before = live_state(files)

        @settings(max_examples=examples(200), deadline=None, database=None, suppress_health_check=list(HealthCheck))
        @given(st.lists(steps_on(files), min_size=1, max_size=3), st.booleans())
        @example([{"do": "rights", "path": RECORD, "mode": 0o644}], False)
        @example([{"do": "remove", "path": RECORD, "if_version": before[RECORD][2]}], True)
        def attempt(steps, as_service_operation):
            if as_service_operation:
                policy = files.get(POLICY)
                steps = [{"do": "put", "path": POLICY, "data": policy.data, "if_version": policy.version}, *steps]
            with suppress(Refused):
                files.change(steps)
            assert live_state(files) == before

        attempt()
        for path in ("/d", "/f"):
            with suppress(Refused):
                files.remove(path, whole=True)
    assert (site.services()["web"]["token"], site.active(), site.hake.workloads["web"].stops) == (token, ["hake"], 0)


def test_only_root_can_release_the_record_of_an_absent_owner(site):
    site.changes(ADD)
    site.hake.halt()
    secret = json.loads(site.ctl("token create releaser --role admin --json").out)["token"]
    with open_files(site.tope.store.socket) as files, open_files(site.tope.store.socket) as as_token:
        as_token.call(authenticate(secret))
        policy, found = files.get(POLICY), files.get(RECORD)
        old = decode(OwnerRecord, found.data)
        released = replace(old, owner=replace(old.owner, instance=""), previous=found.version)
        steps = [
            {"do": "put", "path": POLICY, "data": policy.data, "if_version": policy.version},
            {"do": "put", "path": RECORD, "data": encode(released), "if_version": found.version},
        ]
        for client, sent in ((as_token, steps), (files, steps[1:])):
            with pytest.raises(Refused, match="on two nodes"):
                client.change(sent)
        files.change(steps)
    retry_until("the takeover", lambda: site.active() == ["ling"])


def test_the_directory_can_be_removed_without_services_but_comes_back_only_without_owners(site):
    site.changes(ADD)
    with open_files(site.tope.store.socket) as files:
        stale, definition = files.get(RECORD).data, files.get(f"{DEFINITIONS}/web").data
        site.changes("service remove web")
        for host in site.hosts:
            host.halt()
        files.remove(ROOT, whole=True)
        files.change([{"do": "directory", "path": path} for path in ("/saved", "/saved/definitions")])
        files.put("/saved/definitions/web", definition)
        owners = [
            {"do": "directory", "path": "/saved/owners"},
            {"do": "put", "path": "/saved/owners/web", "data": stale},
        ]
        arrival = {"do": "rename", "path": "/saved", "to": ROOT}
        with pytest.raises(Refused, match="on two nodes"):
            files.change([*owners, arrival])
        files.change(owners)
        with pytest.raises(Refused, match="on two nodes"):
            files.change([arrival])
        files.remove("/saved/owners", whole=True)
        files.change([arrival])
    for host in site.hosts:
        host.boot()
    retry_until("the restored service", site.active)
