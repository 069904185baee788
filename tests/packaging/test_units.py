"""Static checks of the unit files and their guarantees. The integration tests run them on booted hosts."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from totemd.cli.ctl import build_parser
from totemd_lab.requirements import require

PACKAGING = Path(__file__).parents[2] / "packaging"
PAGE = Path(__file__).parents[2] / "docs" / "dependent-units.md"
REPLACING = Path(__file__).parents[2] / "src" / "totemd" / "cli" / "corosync.service"
UNITS = (
    *("totemd.service", "totemd-files.service", "totemd-quorum.service", "totemd-quorum.target", "corosync.service"),
    *("totemd-files-mount.service", "totemd-files-guard.service", "totemd-files-wait.service", "totemd-files.target"),
    *("totemd-metrics.service", "totemd-metrics.timer", "totemd-web.service", "totemd-witness.service"),
    *("totemd-alerts.service", "totemd-alerts-run.socket", "totemd-alerts-run@.service"),
    *("totemd-services.service", "totemd-services.path", "totemd-services-shutdown.service", "totemd-web.path"),
    *("totemd-firewall.service", "totemd-firewall.path", "totemd-firewall.timer", "totemd-firewall-boot.service"),
    "totemd-tidy@.service",
)
pytestmark = [pytest.mark.systemd, pytest.mark.long]


@pytest.fixture(autouse=True)
def _needs(request: pytest.FixtureRequest) -> None:
    require(request.node)


@pytest.fixture
def units(tmp_path: Path) -> Path:
    """Copies of the units whose commands point to existing executables."""
    for command in ("totemd", "totemctl", "totemd-files", "totemd-services"):
        (tmp_path / command).symlink_to("/bin/true")
    for name in UNITS:
        text = unit_file(name).read_text()
        (tmp_path / name).write_text(
            re.sub("^(Exec[A-Za-z]+=[-+]*)totem", rf"\1{tmp_path}/totem", text, flags=re.MULTILINE)
        )
    return tmp_path


def unit_file(name: str) -> Path:
    return REPLACING if name == REPLACING.name else PACKAGING / "systemd" / name


def analyze(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = ["systemd-analyze", "--no-pager", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


def test_verify_finds_nothing(units: Path) -> None:
    result = analyze("verify", "--man=no", "--recursive-errors=no", *(units / name for name in UNITS))
    assert (result.returncode, result.stdout + result.stderr) == (0, "")


@pytest.mark.parametrize(
    ("unit", "most"),
    [
        *(("totemd.service", 2.0), ("totemd-quorum.service", 1.0), ("totemd-files.service", 1.0)),
        *(("totemd-metrics.service", 1.0), ("totemd-web.service", 2.0), ("totemd-alerts.service", 1.0)),
        *(("totemd-files-wait.service", 1.0), ("totemd-witness.service", 1.5)),
    ],
)
def test_security(units: Path, unit: str, most: float) -> None:
    """`systemd-analyze security` rates exposure from 0 (none) to 10 (no protection at all)."""
    result = analyze("security", "--offline=yes", f"--threshold={most * 10:.0f}", units / unit)
    assert result.returncode == 0, result.stdout
    listed = json.loads(analyze("security", "--offline=yes", "--json=short", units / unit).stdout)
    capabilities = [entry for entry in listed if str(entry["json_field"]).startswith("CapabilityBoundingSet")]
    assert capabilities
    needed = ["CapabilityBoundingSet_CAP_IPC_LOCK"] if setting(unit, "LimitMEMLOCK") else []
    assert [entry["json_field"] for entry in capabilities if not entry["set"]] == needed


def setting(unit: str, name: str) -> list[str]:
    return re.findall(rf"^{name}=(.*)$", unit_file(unit).read_text(), re.MULTILINE)


def test_the_quorum_wait_has_no_timeout() -> None:
    assert setting("totemd-quorum.service", "TimeoutStartSec") == ["infinity"]
    assert setting("totemd-quorum.service", "Type") == ["oneshot"]
    (command,) = setting("totemd-quorum.service", "ExecStart")
    parsed = build_parser().parse_args(command.split()[1:])
    assert (parsed.timeout, parsed.command) == (None, [])


def test_the_files_wait_timeout_matches_the_manual() -> None:
    (command,) = setting("totemd-files-wait.service", "ExecStart")
    parsed = build_parser().parse_args(command.split()[1:])
    assert not parsed.no_mount
    assert f"fails after {parsed.timeout:g} s" in PAGE.read_text()


def service_settings(unit: str) -> dict[str, list[str]]:
    """Return the values in the unit's [Service] section, by key."""
    section = unit_file(unit).read_text().partition("[Service]")[2].partition("[Install]")[0]
    found: dict[str, list[str]] = {}
    for name, value in re.findall(r"^(\w+)=(.*)$", section, re.MULTILINE):
        found.setdefault(name, []).append(value)
    return found


def test_the_corosync_unit_differs_only_in_privileges_and_restarts() -> None:
    own, replacing = service_settings("totemd.service"), service_settings("corosync.service")
    assert {name for name in own | replacing if own.get(name) != replacing.get(name)} == {
        *("User", "Group", "CapabilityBoundingSet", "AmbientCapabilities", "SystemCallFilter"),
        *("ExecStart", "ExecStartPre", "RemoveIPC", "LogsDirectory", "ProtectSystem", "ReadWritePaths"),
        *("Restart", "RestartSec", "RestartPreventExitStatus"),
    }
    assert replacing["Restart"] == ["no"]


def test_a_daemon_restart_does_not_restart_other_units() -> None:
    # Requires=, BindsTo= and PartOf= would propagate a stop or restart to all units that depend on the target.
    for word in ("Requires", "Requisite", "BindsTo", "PartOf"):
        for unit in ("totemd-quorum.service", "totemd-quorum.target", "totemd-files.service"):
            assert "totemd.service" not in setting(unit, word)


def test_the_files_unit_is_as_hardened_as_the_daemon_unit() -> None:
    daemon, store = service_settings("totemd.service"), service_settings("totemd-files.service")
    assert (store["User"], store["CapabilityBoundingSet"]) == (["totemd"], ["CAP_IPC_LOCK"])
    protecting = [name for name, value in daemon.items() if name.startswith(("Protect", "Private")) and value != ["no"]]
    assert len(protecting) > 10
    assert {name: store.get(name) for name in protecting} == {name: daemon[name] for name in protecting}


def test_the_slice_covers_the_protected_memory_of_its_units() -> None:
    shares = [
        int(size.removesuffix("M")) for unit in {*UNITS} - {REPLACING.name} for size in setting(unit, "MemoryMin")
    ]
    assert setting("system.slice.d/10-totemd.conf", "MemoryMin") == [f"{sum(shares)}M"]


def generated_order(tmp_path, files):
    """Run the generator on unit files in "etc" and "lib". Return the settings that it adds, by unit."""
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"[Unit]\n{text}\n")
    environment = {**os.environ, "SYSTEMD_UNIT_PATH": f"{tmp_path}/etc:{tmp_path}/missing:{tmp_path}/lib"}
    subprocess.run(
        [PACKAGING / "system-generators/totemd-order-generator", tmp_path / "out"], env=environment, check=True
    )
    return {file.parent.stem: set(file.read_text().splitlines()) - {"[Unit]"} for file in tmp_path.glob("out/*/*.conf")}


def test_every_order_against_corosync_is_repeated_for_totemd(tmp_path):
    after = {
        "lib/plain.service": "After=corosync.service",
        "lib/listed.service": "After=a.service\nAfter=b.service\tcorosync.service c.service",
        "lib/spaced.service": "  After = corosync.service \r",
        "lib/continued.service": "After=a.service \\\n# a comment\n  b.service\\\ncorosync.service",
        "lib/template@.service": "After=corosync.service",
        r"etc/srv-my\x2ddata.mount": "After=corosync.service",
        "etc/edited.service.d/override.conf": "After=corosync.service",
    }
    others = {
        "lib/changed.service": "After=corosync.service",
        "etc/changed.service": "Before=corosync.service",
        "etc/corosync.service.d/network.conf": "After=frr.service\nWants=other.service",
        "lib/totemd.service": "After=corosync.service",
        "lib/unordered.service": "Wants=corosync.service\n#After=corosync.service\nAfter=my-corosync.service",
    }
    assert generated_order(tmp_path, after | others) == {
        **{name.split("/")[1].removesuffix(".d"): {"After=totemd.service"} for name in after},
        "changed.service": {"Before=totemd.service"},
        "totemd.service": {"After=frr.service"},
    }


def test_a_written_order_against_totemd_is_not_made_a_cycle(tmp_path):
    files = {
        "lib/own.service": "After=corosync.service\nBefore=other.service totemd.service",
        "lib/edited.service": "Before=corosync.service",
        "etc/edited.service.d/override.conf": "After=totemd.service",
        "lib/named.service": "After=corosync.service",
        "etc/totemd.service.d/override.conf": "After=named.service",
        "lib/replaced.service": "Before=totemd.service",
        "etc/replaced.service": "After=corosync.service\nWants=totemd.service",
    }
    assert generated_order(tmp_path, files) == {"replaced.service": {"After=totemd.service"}}


def run_in(root: Path, command: str, file: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([command, f"--root={root}", str(file)], capture_output=True, text=True, check=False)


def test_sysusers_makes_users_who_cannot_log_in(tmp_path: Path) -> None:
    (tmp_path / "etc").mkdir()
    result = run_in(tmp_path, "systemd-sysusers", PACKAGING / "sysusers.d" / "totemd.conf")
    assert result.returncode == 0, result.stderr
    users = [line.split(":") for line in (tmp_path / "etc/passwd").read_text().splitlines()]
    assert [user[0] for user in users] == ["totemd", "totemd-web", "totemd-alerts", "totemd-witness"]
    for name, password, uid, _, _, home, shell in users:
        assert (password, home, shell) == ("x", f"/var/lib/{name}", "/usr/sbin/nologin")
        assert 0 < int(uid) < 1000


@pytest.mark.root
def test_tmpfiles_repairs_owners_and_touches_nothing_else(tmp_path: Path) -> None:
    for directory in ("etc/corosync/uidgid.d", "var/lib/totemd/changes"):
        (tmp_path / directory).mkdir(parents=True)
    for file in ("etc/corosync/corosync.conf", "etc/corosync/authkey", "etc/other", "var/lib/totemd/identity"):
        (tmp_path / file).write_text(file)
        (tmp_path / file).chmod(0o600)
    (tmp_path / "etc/corosync/link").symlink_to("../other")
    assert run_in(tmp_path, "systemd-sysusers", PACKAGING / "sysusers.d" / "totemd.conf").returncode == 0
    command = ["systemd-tmpfiles", "--create", f"--root={tmp_path}", str(PACKAGING / "tmpfiles.d" / "totemd.conf")]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    uid = int((tmp_path / "etc/passwd").read_text().split(":")[2])

    def owner_and_mode(path: str) -> tuple[int, str]:
        status = os.lstat(tmp_path / path)
        return status.st_uid, f"{status.st_mode & 0o777:o}"

    assert owner_and_mode("etc/corosync") == (0, "775")
    assert owner_and_mode("etc/corosync/corosync.conf") == (0, "644")
    assert owner_and_mode("etc/corosync/authkey") == (uid, "600")
    assert owner_and_mode("etc/corosync/uidgid.d")[0] == 0
    assert owner_and_mode("etc/other") == (0, "600")
    assert owner_and_mode("var/lib/totemd") == (uid, "700")
    assert owner_and_mode("var/lib/totemd/identity") == (uid, "600")
    assert owner_and_mode("var/lib/totemd/changes")[0] == uid


def test_sysctl_is_what_the_sockets_ask_for() -> None:
    from totemd.daemon.net.sockets import BUFFER_SIZE

    text = (PACKAGING / "sysctl.d" / "60-totemd.conf").read_text()
    assert set(re.findall(r"^net\.core\.[rw]mem_max = (\d+)$", text, re.MULTILINE)) == {str(BUFFER_SIZE)}


def test_docs_list_every_file_and_their_example_unit_is_valid(units: Path) -> None:
    page, reference = PAGE.read_text(), PAGE.with_name("host-reference.md").read_text()
    for directory in ("systemd", "system-generators", "sysusers.d", "tmpfiles.d", "sysctl.d", "needrestart"):
        for file in (PACKAGING / directory).iterdir():
            assert f"`{directory}/{file.name}`" in reference
    example = re.search(r"^```ini\n# /etc/systemd/system/(\S+)\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    assert example is not None
    (units / example[1]).write_text(re.sub("^ExecStart=.*", "ExecStart=/bin/true", example[2], flags=re.MULTILINE))
    result = analyze("verify", "--man=no", "--recursive-errors=no", *(units / name for name in (example[1], *UNITS)))
    assert (result.returncode, result.stdout + result.stderr) == (0, "")
    for setting_ in ("Requires", "After", "WantedBy"):
        assert f"{setting_}=totemd-quorum.target" in example[2].splitlines()


def test_systemd_analyze_enforces_its_threshold() -> None:
    # The checks above prove nothing if systemd-analyze accepts everything.
    assert shutil.which("systemd-analyze")
    assert analyze("security", "--offline=yes", "--threshold=1", PACKAGING / "systemd" / "totemd.service").returncode


@pytest.mark.skipif(not shutil.which("perl"), reason="needrestart's configuration is Perl")
def test_needrestart_skips_the_guests_and_the_runner_and_keeps_its_own_exemptions(tmp_path: Path) -> None:
    subprocess.run([PACKAGING / "install"], env={**os.environ, "DESTDIR": str(tmp_path)}, check=True)
    program = """
        use strict; my %nrconf = (override_rc => {qr(^dbus) => 0});
        eval do { local $/; <STDIN> }; die $@ if $@;
        for my $unit (@ARGV) {
            print "$unit " if grep { $unit =~ /$_/ && !$nrconf{override_rc}{$_} } keys %{$nrconf{override_rc}};
        }"""
    guests = [file.name.replace("@", "@a") for file in PACKAGING.glob("systemd/ha-*") if "cleanup" not in file.name]
    guests.append("ha-qemu-receiver-a.service")
    skipped = [*guests, "totemd-services.service", "totemd-files-mount.service", "dbus.service"]
    text = (tmp_path / "etc/needrestart/conf.d/totemd.conf").read_text()
    words = ["perl", "-e", program, *skipped, "haproxy.service", "totemd-web.service"]
    assert subprocess.check_output(words, input=text, text=True).split() == skipped
