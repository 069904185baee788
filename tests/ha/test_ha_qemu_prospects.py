"""What the owner's runner announces about a running guest. QEMU is a model."""

import os
import threading
from contextlib import nullcontext

import pytest
import trio
from test_ha_qemu import RUN, Patched
from test_ha_qemu_handover import SERVICE, foreseen, nodes, restart_without_state_directory, store  # noqa: F401

from totemd.ha.core.model.conditions import Condition
from totemd.ha.runner.guests.qemu import attended, lookout, mobility, transfer, uses
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd.record import replace

pytestmark = pytest.mark.realtime


@pytest.fixture
def site(nodes):  # noqa: F811
    return nodes


def missing(path):
    raise FileNotFoundError(2, "No such file or directory")


def read_only(path):
    return os.statvfs_result((4096, 4096, 1 << 20, 1 << 20, 1 << 20, 0, 0, 0, os.ST_RDONLY, 255))


@pytest.mark.parametrize("statvfs", [missing, read_only])
def test_health_announces_a_state_directory_that_cannot_be_written(site, monkeypatch, statvfs):
    assert not foreseen(site, monkeypatch)
    monkeypatch.setattr(mobility, "os", Patched(os, statvfs=statvfs))
    assert set(foreseen(site, monkeypatch)) == {"not-live:vm"}


def test_accepting_a_saved_move_does_not_hide_a_cold_one(site, monkeypatch):
    accepting = replace(SERVICE, acknowledged=("not-live:vm",))
    monkeypatch.setattr(transfer, "obstacle", lambda qemu: "it has a TPM")
    assert set(foreseen(site, monkeypatch, accepting)) == {"not-live:vm"}
    site.files.put(RUN, site.files.get(RUN).data)
    assert set(foreseen(site, monkeypatch, accepting)) == {"not-live:vm", "cold-move:vm"}


def test_accepting_a_cold_move_is_enough(site, monkeypatch):
    restart_without_state_directory(site)
    monkeypatch.setattr(transfer, "obstacle", lambda qemu: "it has a TPM")
    assert set(foreseen(site, monkeypatch, replace(SERVICE, acknowledged=("not-live:vm",)))) == {"not-live:vm"}


def test_a_disk_that_hangs_holds_up_only_the_findings_about_other_guests(site, monkeypatch):
    answers = threading.Event()
    clash = Condition("shared-disk", "vm", "another guest has its disk")

    def identified(opened):
        answers.wait(30)
        return ()

    async def look():
        with trio.fail_after(10):
            await guest.examine(Provided(), afresh=False, is_started=True)
        return {one.id for one in guest.conditions}

    async def main():
        assert await look() == {"paused:vm"}
        site.qemu.state = "running"
        assert await look() == set()
        answers.set()
        with trio.fail_after(10):
            while await look() != {"shared-disk:vm"}:
                await trio.sleep(0.05)

    monkeypatch.setattr(attended, "_ANSWER_S", 0.5)
    monkeypatch.setattr(uses, "identified", identified)
    monkeypatch.setattr(lookout.Admission, "watch", lambda *_: (clash,))
    guest = attended.AttendedGuest("vm")
    guest.directory = site.directory
    guest.lookout.service = ("vm", SERVICE)
    guest._connected = lambda **_: nullcontext(site.qemu)
    site.qemu.state = "guest-panicked"
    try:
        trio.run(main)
    finally:
        answers.set()
