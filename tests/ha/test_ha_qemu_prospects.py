"""What the owner's runner announces about a running guest. QEMU is a model."""

import os

import pytest
from test_ha_qemu import RUN, Patched
from test_ha_qemu_handover import SERVICE, foreseen, nodes, restart_without_state_directory, store  # noqa: F401

from totemd.ha.runner.guests.qemu import mobility, transfer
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
