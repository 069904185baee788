"""What the commands print about live moves, with real daemons and cores, and guests that exist only in memory."""

import json

import pytest

from totemd.ha.admin import operations

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long, pytest.mark.slow]


def add_guest(site, name="vm"):
    site.changes(f"service add {name} --unit ha-qemu@{name}.service --prefer hake,ling --grace 60")


def test_a_move_says_how_it_would_go_and_how_it_went(site):
    add_guest(site)
    assert site.ctl("service move vm --dry-run").out == "vm moves live to ling\nDry run: nothing was changed.\n"
    output = site.ctl("service move vm --live").out
    assert output.startswith("vm is running on ling: ")
    assert output.count("pause of 0.25 s") == 1
    site.hake.faults.add("no port")
    assert "cannot move live" in site.ctl("service move vm hake --live", 1).err
    site.ling.faults.add("no port")
    done = json.loads(site.ctl("service move vm hake --json").out)
    assert done["warnings"] == ["vm is saved, and resumes on hake, because no port is free"]
    assert done["services"][0]["migration"]["ending"] == "not-live"
    assert "vm: it did not move live, because no port is free" in site.ctl("service move vm ling").out
    for words in ("service move vm ling --cancel", "node drain hake --cancel --dry-run"):
        site.ctl(words, 64)


def test_an_interrupt_names_the_command_that_cancels(site, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    add_guest(site)
    site.hake.faults.add("busy")
    for command in ("service move vm", "node drain hake"):
        with monkeypatch.context() as patch:
            patch.setattr(operations, "pause", interrupt)
            advice = site.ctl(command, 130).err.rpartition("totemctl ")[2].strip()
        site.wait_for("MiB left")
        assert "slowed by 30 %" in site.ctl("service status vm").out
        assert site.changes(advice)
        site.wait_for('"stayed"')
        assert site.active("vm") == ["hake"]
        assert not site.changes(advice)


def test_a_repeated_drain_retries_the_cancelled_moves(site):
    names = ("vm1", "vm2", "vm3")
    for name in names:
        add_guest(site, name)
    site.hake.faults.add("busy")
    site.ctl("node drain hake --no-wait")
    site.wait_for("its turn")
    for name in reversed(names):
        assert site.changes(f"service move {name} --cancel")
    site.hake.faults.clear()
    assert site.ctl("node drain hake").out.count("moved live") == 3


def test_a_block_job_refuses_moves_and_their_dry_runs(site):
    add_guest(site)
    site.hake.faults.add("block job")
    for options in ("", "--dry-run", "--save", "--live", "ling"):
        assert "block job b (backup)" in site.ctl(f"service move vm {options}", 1).err
    (planned,) = json.loads(site.ctl("node drain hake --dry-run --json", 1).out)["plan"]
    assert planned["method"] == "refused"
    assert "block job b (backup)" in planned["reason"]
    assert site.active("vm") == ["hake"]


def test_no_memory_is_discarded_unless_a_node_has_failed_to_load_it(site):
    add_guest(site)
    assert "no node has failed to load" in site.ctl("service start vm --discard-memory", 1).err
