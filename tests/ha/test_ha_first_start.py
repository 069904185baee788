"""OWN-42: the first start of a unit that gives no hint of a payload."""

import grp
import os
import pwd
import time

import pytest
import trio
from test_ha_move_commands import NAME, admin, files, gather
from test_ha_supervisors import EARLIER, ONESHOT, UNIT, host, look, report_of, unit_of, warnings_of

from totemd.client.errors import Refused
from totemd.ha.admin import operations
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.reports import Caveat, ManagedUnit
from totemd.ha.runner.supervisors import engines, unannounced, watch
from totemd.ha.runner.supervisors.confirmation import Start
from totemd.ownership.rules import OwnerRecord, UnitPayload

__all__ = ["admin", "files", "host"]

WRAPPER = "python3 /srv/wrapper.py"
# Not the user who runs the tests, and so owns the socket.
OTHER_USER = "daemon" if pwd.getpwnam("nobody").pw_uid == os.geteuid() else "nobody"


@pytest.fixture(autouse=True)
def socket(host, monkeypatch):
    """The host has docker, whose socket admits this process's group, and only a client of libvirt."""
    path = host.write("run/docker.sock", "")
    path.chmod(0o660)
    monkeypatch.setattr(unannounced, "SOCKETS", (path,))
    monkeypatch.setattr(engines, "LIBVIRT_AUTOSTART", host.root / "autostart")
    monkeypatch.setattr(unannounced.programs, "is_installed", lambda name: name != "podman")
    return path


def begin(supervised):
    trio.run(supervised.guard)
    supervised.begin_start([UNIT])
    return supervised.unrecorded_pins()


@pytest.mark.parametrize("properties", [{}, {"ExecStop": f"{WRAPPER} stop", **ONESHOT}])
@pytest.mark.parametrize("has_payload", [True, False])
def test_the_pin_precedes_the_start_and_outlasts_it_only_for_a_payload(host, properties, has_payload):
    host.run("bystander", EARLIER)
    supervised = host.manage(unit_of(WRAPPER, **properties))
    assert begin(supervised) == [UNIT]
    supervised.recall((), [UNIT])
    look(supervised)
    assert report_of(supervised).may_return
    if has_payload:
        host.run("web", time.monotonic())
    trio.run(supervised.end_start)
    if has_payload:
        assert report_of(supervised) == ManagedUnit(UNIT, may_return=True, payloads=(UnitPayload(UNIT, "docker:web"),))
    else:
        assert report_of(supervised) == ManagedUnit(UNIT, lifts_pin=True)
        assert not warnings_of(supervised)


def test_a_program_in_the_foreground_is_pinned_for_seconds_even_if_no_engine_has_run_yet(host, monkeypatch):
    async def last_start(_systemd, name):
        return host.start if name == UNIT else None

    monkeypatch.setattr(watch, "last_start", last_start)
    monkeypatch.setattr(watch, "has_any_engine_run", lambda: False)
    supervised = host.manage(unit_of(WRAPPER))
    begin(supervised)
    now = time.monotonic()
    host.start = Start(now, now, now + 1000)
    trio.run(supervised.end_start)
    assert report_of(supervised).may_return
    monkeypatch.setattr(watch, "OTHER_DELAY_S", 0)
    look(supervised)
    assert report_of(supervised) == ManagedUnit(UNIT, lifts_pin=True)


@pytest.mark.parametrize("case", ["later start", "named", "only a client"])
def test_other_starts_are_not_pinned(host, socket, case):
    supervised = host.manage(unit_of(WRAPPER), *["docker:web"] * (case == "named"))
    supervised.recall((), (), has_run=case == "later start")
    if case == "only a client":
        socket.unlink()
    assert not begin(supervised)


def test_a_unit_of_totemd_is_not_pinned(host):
    supervised = host.manage(unit_of("guest", "ha-qemu@vm.service"))
    trio.run(supervised.guard)
    supervised.begin_start(["ha-qemu@vm.service"])
    assert not supervised.unrecorded_pins()


def test_an_engine_counts_only_if_the_user_may_use_it(host, socket, monkeypatch):
    def is_pinned(**account):
        return bool(begin(host.manage(unit_of(WRAPPER, **account))))

    group = grp.getgrgid(os.getegid()).gr_name
    assert not is_pinned(User=OTHER_USER)
    assert is_pinned(User=OTHER_USER, Group=group)
    assert is_pinned(User=OTHER_USER, SupplementaryGroups=[group])
    assert not is_pinned(User="not-yet", DynamicUser=True)
    assert is_pinned(User="not-yet", DynamicUser=True, SupplementaryGroups=[group])
    socket.unlink()
    monkeypatch.setattr(unannounced.programs, "is_installed", lambda name: name == "podman")
    assert is_pinned()
    assert not is_pinned(User=OTHER_USER)


@pytest.mark.parametrize("key", ["ExecStartPreEx", "ExecStartEx", "ExecStartPostEx"])
@pytest.mark.parametrize(("flag", "pins"), [("privileged", [UNIT]), ("no-setuid", [UNIT]), ("ignore-failure", [])])
def test_a_command_that_ignores_the_user_counts_as_roots(host, key, flag, pins):
    words = WRAPPER.split()
    unit = unit_of(WRAPPER, User=OTHER_USER, **{key: [(words[0], words, [flag], 0, 0, 0, 0, 0, 0, 0)]})
    assert begin(host.manage(unit)) == pins


@pytest.mark.parametrize("left", ["docker:web", "libvirt:mail", ""])
def test_after_an_interrupted_start_all_that_a_boot_starts_is_suspected(host, left):
    host.run("brief", EARLIER, policy="no")
    if left == "docker:web":
        host.run("web", EARLIER)
    elif left:
        host.write("autostart/mail.xml", "")
    supervised = host.manage(unit_of(WRAPPER))
    supervised.recall((), [UNIT], has_run=True)
    begin(supervised)
    assert report_of(supervised).may_return
    host.start = Start(time.monotonic(), time.monotonic())
    trio.run(supervised.end_start)
    if left:
        assert report_of(supervised) == ManagedUnit(UNIT, may_return=True, payloads=(UnitPayload(UNIT, left),))
        assert warnings_of(supervised).endswith(f"set --payload {left}")
    else:
        assert report_of(supervised) == ManagedUnit(UNIT, lifts_pin=True)


def test_unrelated_suspects_are_listed_without_a_setting_that_would_stop_them_all(host):
    host.run("web", EARLIER)
    host.run("bystander", EARLIER)
    supervised = host.manage(unit_of(WRAPPER))
    supervised.recall((), [UNIT], has_run=True)
    begin(supervised)
    warnings = warnings_of(supervised)
    assert warnings.endswith("only its own among: docker:bystander, docker:web")
    assert "--payload docker:" not in warnings


def test_a_pinned_unit_whose_script_is_not_mounted_yet_casts_no_suspicion_on_a_bystander(host):
    host.run("bystander", EARLIER)
    supervised = host.manage(unit_of(f"sh {host.root}/disk/start", ExecStop="docker stop web", **ONESHOT))
    supervised.recall((), [UNIT], has_run=True)
    trio.run(supervised.guard)
    assert supervised.lacks_files(UNIT)
    assert not report_of(supervised).lifts_pin
    host.write("disk/start", "#!/bin/sh\ndocker start web\n")
    begin(supervised)
    assert not report_of(supervised).payloads


@pytest.mark.parametrize(("command", "subject"), [("move", NAME), ("drain", 1)])
def test_a_move_waits_for_a_pin_unless_the_owner_warns_of_it(admin, files, monkeypatch, command, subject):
    path = f"{OWNERS}/{NAME}"
    monkeypatch.setattr(operations, "pause", lambda *_: files.edit(OwnerRecord, path, pinned_to=0, pinned_by=()))
    files.edit(OwnerRecord, path, pinned_to=1, pinned_by=(UNIT,))
    assert getattr(admin, command)(subject, dry_run=True).changed
    files.edit(OwnerRecord, path, pinned_to=1, pinned_by=(UNIT,))
    files.reports(1, warnings=(Caveat(f"unguarded:{UNIT}", "name it"),))
    with pytest.raises(Refused, match="may return on node 1"):
        getattr(admin, command)(subject, dry_run=True)


def test_a_rebalance_waits_for_the_pins_of_first_starts(admin, files, monkeypatch):
    names = gather(files, monkeypatch, [(), ()])

    def pin(**fields):
        for name in names:
            files.edit(OwnerRecord, f"{OWNERS}/{name}", **fields)

    monkeypatch.setattr(operations, "pause", lambda *_: pin(pinned_to=0, pinned_by=()))
    pin(pinned_to=1, pinned_by=(UNIT,))
    assert admin.rebalance(dry_run=True).changed
