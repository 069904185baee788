"""What the runners of earlier releases have left on a host, or beside a guest's disks. The archives lack most of it."""

import json
import os
from types import SimpleNamespace

import pytest

from totemd.ha import host_files
from totemd.ha.runner import footprint
from totemd.ha.runner.guests.qemu import state
from totemd.ha.runner.guests.qemu.drives import Drive
from totemd.ha.runner.guests.qemu.runs import Run
from totemd.ha.runner.guests.qemu.runtime import Started
from totemd.ha.runner.guests.qemu.settings import Settings


def test_the_resources_that_0_2_has_recorded_are_a_footprint(monkeypatch, tmp_path):
    monkeypatch.setattr(host_files, "RUN", tmp_path)
    units = ["web.service"]
    stored = {"units": units, "addresses": ["192.0.2.7/24", "2001:db8:0::7/64"], "interface": "", "check": ""}
    (tmp_path / "web.resources").write_text(json.dumps(stored))
    assert footprint.load("web") == footprint.Footprint("web", units, ["192.0.2.7", "2001:db8::7"], spared=units)


def test_a_live_snapshot_is_noticed_in_a_guest_that_0_3_has_started():
    started = Started(Run(), Settings(("qemu-system-x86_64", "-drive", "file=/srv/vm.img")))
    assert started.new_images([Drive("vda", ("/srv/vm.img", "/srv/base.img"), is_disk=True)]) == ()
    assert started.new_images([Drive("vda", ("/srv/top.img", "/srv/vm.img"), is_disk=True)]) == ("/srv/top.img",)


def test_a_state_of_0_3_is_resumed_only_with_the_disks_that_it_was_saved_with():
    header = state.Header(Run(), "", (7, 2), (state.Disk("nbd://host/a", ""),), 0, 0, 0, 0)
    qemu = SimpleNamespace(version=lambda: (7, 2), writable_disks=lambda: ["nbd://host/a"])
    state.check_process(header, qemu, os.fspath, {})
    qemu.writable_disks = lambda: ["nbd://host/b"]
    with pytest.raises(state.Unusable, match="saved with nbd://host/a, but QEMU has opened nbd://host/b"):
        state.check_process(header, qemu, os.fspath, {})
