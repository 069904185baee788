"""`totemctl service export` and `apply`, and saved definitions, with real stores and the runners' real core."""

import json

import pytest

from totemd.client import open_files
from totemd.ha.core.model.paths import DEFINITIONS
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.slow]

WEB = '[service.web]\nunit = "nginx"\nprefer = "hake, ling"\ngrace = "1m"\n'
DB = '[service.db]\nunit = "db"\ngrace = "1m"\n'


@pytest.fixture
def apply(site, tmp_path):
    def run(text, options="", status=0):
        (tmp_path / "s.toml").write_text(text)
        return site.ctl(f"service apply {tmp_path}/s.toml --timeout 30 {options}", status)

    return run


def test_a_file_adds_changes_and_prunes_as_it_has_predicted(site, apply):
    both = f'{WEB}after = "db"\n{DB}'
    assert "s.toml, line 9: prefre: unknown setting; did you mean prefer?" in apply(f"{both}prefre = 1", status=1).err
    assert "Add web, which starts" in apply(both, "--dry-run").out
    assert not site.services()
    assert "web is running on hake" in apply(both).out
    for text in (both, site.ctl("service export").out):
        assert not json.loads(apply(text, "--json --prune").out)["changed"]
    workload = site.hake.workloads["web"]
    out = apply(WEB).out
    assert "Change web, which keeps running on hake: after\n" in out
    assert "kept without --prune: db" in out
    assert workload.stops == 0
    out = apply(f'{WEB}address = "192.0.2.10/24"', "--prune").out
    assert "Change web, which keeps running on hake" in out
    assert "Remove db, which stops on" in out
    assert (workload.stops, site.active(), site.active("db"), list(site.services())) == (0, ["hake"], [], ["web"])
    site.changes("service set web --address 192.0.2.11/24 --address 192.0.2.10/24")
    assert (workload.stops, workload.resources.addresses) == (0, ("192.0.2.11/24", "192.0.2.10/24"))


def test_a_service_that_fails_to_stop_is_not_pruned(site, apply):
    apply(WEB + DB)
    site.hake.faults.add("hangs")
    assert "the file was applied, but not all services were removed" in apply(DB, "--prune", 1).err
    assert site.services()["web"]["state"] == "blocked"
    assert "web is blocked" in apply(WEB + DB).err
    site.hake.faults.clear()
    retry_until("the stop", lambda: site.services()["web"]["state"] == "stopped")
    apply(DB, "--prune")
    assert list(site.services()) == ["db"]


def test_a_rename_that_has_timed_out_is_finished_by_its_repeat(site, apply):
    apply(f'{WEB}{DB}after = "web"')
    site.hake.faults.add("hangs")
    site.ctl("service rename web www --timeout 30", 1)
    assert site.services()["web"]["definition"]["stopped_for_handover"]
    assert (list(site.services()), site.active("www")) == (["db", "web"], [])
    site.hake.faults.clear()
    retry_until("the stop", lambda: site.services()["web"]["state"] == "stopped")
    site.ctl("service status", 3)
    site.ctl("service rename web www --timeout 30")
    assert (list(site.services()), site.active("www")) == (["db", "www"], ["hake"])
    assert site.services()["db"]["definition"]["after"] == ["www"]


def test_a_swap_follows_the_plan_of_a_dry_run(site, apply, tmp_path):
    apply(WEB + DB)
    swapped = WEB.replace("nginx", "db") + DB.replace('"db"', '"nginx"')
    plan = json.loads(apply(swapped, "--dry-run --json").out)["plan"]
    assert f"--plan {plan}" in site.ctl(f"service diff {tmp_path}/s.toml").out
    apply(f"{swapped}memory = 1", f"--plan {plan}", 1)
    apply(swapped, "--plan=", 64)
    assert site.hake.workloads["web"].stops == 0
    done = json.loads(apply(swapped, f"--plan {plan} --json").out)
    assert done["differences"][0]["takes"] == [{"part": "db.service", "giver": "db"}]
    assert site.hake.workloads["web"].resources.units == ("db.service",)
    assert {service["state"] for service in site.services().values()} == {"running"}


def test_each_change_has_one_line(site, apply):
    text = "".join(f'[service.s{number}]\nunit = "s{number}"\ngrace = "1m"\n' for number in range(20))
    output = apply(text)
    assert len(output.out.splitlines()) == 20 + 2


def test_several_files_and_the_export_of_one_service(site, apply, tmp_path):
    apply(WEB + DB)
    directory = tmp_path / "services"
    directory.mkdir()
    site.ctl(f"service apply {directory} --prune", 1)
    for name in ("web", "db"):
        (directory / f"{name}.toml").write_text(site.ctl(f"service export {name}").out)
    (directory / ".#web.toml").symlink_to("nowhere")
    (directory / "README").write_text("no TOML")
    web, db = directory / "web.toml", directory / "db.toml"
    for words in (directory, f"{web} {db}", f"-f {web} -f {db}", f"{web} -f {directory}"):
        assert not json.loads(site.ctl(f"service apply {words} --prune --json").out)["changed"]
    site.ctl(f"service apply {web} --prune", 1)
    site.ctl("service apply", 64)
    site.ctl("service export nothing", 1)
    error = site.ctl(f"service apply {directory} {tmp_path}/s.toml", 1).err
    assert "s.toml, line 5" in error
    assert "db.toml, line 4" in error
    assert list(site.services()) == ["db", "web"]
    db.write_text("")
    site.ctl(f"service apply {directory} --prune", 1)
    db.unlink()
    site.ctl(f"service apply --prune {directory}")
    assert list(site.services()) == ["web"]


def test_a_damaged_definition_is_not_exported_and_a_file_repairs_it(site, apply):
    apply(WEB)
    site.ctl(f"files put {DEFINITIONS}/web /dev/null")
    assert "nothing was exported" in site.ctl("service export", 1).err
    assert "web is running on hake" in apply(WEB).out


@pytest.mark.parametrize("way", ["put", "restore", "mv", "put -r"])
def test_a_saved_definition_repeats_neither_a_move_nor_a_start(site, tmp_path, way):
    path = f"{DEFINITIONS}/web"
    site.changes("service add web --unit nginx --prefer hake --grace 60")
    site.changes("service move web ling")
    with open_files(site.tope.store.socket) as files:
        saved = files.get(path)
    (tmp_path / "web").write_bytes(saved.data)
    (tmp_path / "web").chmod(0o644)
    commands = {
        "put": [f"put {path} {tmp_path}/web"],
        "restore": [f"restore --version {saved.version} {path}"],
        "mv": [f"put /saved {tmp_path}/web", f"mv /saved {path}"],
        "put -r": [f"put -r {DEFINITIONS} {tmp_path}"],
    }
    for command, expected in (("move web tope", ["tope"]), ("stop web", [])):
        site.changes("service set web --check-failures 9")
        site.changes(f"service {command}")
        for words in commands[way]:
            site.ctl(f"files {words}")
        # This finds the old setting, and waits until the runners have acted on the definition.
        assert not site.changes("service set web --check-failures 3")
        assert site.active() == expected
