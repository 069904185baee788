"""The shell code that keeps or releases guards and the firewall without Python. Other files here boot hosts for it."""

import json
import re
import shutil
import subprocess
import venv
from functools import reduce
from pathlib import Path

import pytest

from totemd.daemon.managed import replicas
from totemd.firewall import fallback, nftables_unit, node
from totemd.ha import host_files
from totemd.host.state import DEFAULT_STATE_DIR
from totemd.managed.editing.nodelist import mark_leaving
from totemd.managed.identity import IDENTITY_FILE, Identity
from totemd.services.cluster_version import COMMITTED_FILE
from totemd.witness import storage

LIBRARY = Path(__file__).parents[2] / "packaging/removal.sh"
MOUNT = r"srv-my\x2ddata.mount"
SERVICES = {MOUNT: "db", "db.service": "db", "db@.service": "db", "web.service": "db2", "db-idle.service": "db3"}
SYSTEMCTL = """
systemctl() {
    case $* in
    "is-enabled -- db"*) echo disabled ;;
    is-enabled*) echo enabled ;;
    disable*) printf '%s\\n' "$@" ;;
    esac
}
"""
UNIT_STATES = """
booted() { true; }
systemctl() {
    case $* in
    show*) cat "${4%.service}.state" 2>/dev/null || echo inactive ;;
    stop*) rm "${2%.service}.state" && echo "${2%.service}" ;;
    "--quiet is-enabled"*) [ "$3" != totemd-web ] ;;
    esac
}
"""
NFT = """
nft() {
    if [ "$1" = -f ]; then cp "$2" kernel && echo loaded; else cat kernel; fi
}
"""


def shell(directory, script):
    return subprocess.run(["sh", "-euc", script], cwd=directory, stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.fixture
def call(tmp_path, monkeypatch):
    """Write guards as the runner does, and return a function that runs the library on them."""
    monkeypatch.setattr(host_files, "UNITS", tmp_path)
    for unit, service in SERVICES.items():
        host_files.update(host_files.guard_path(unit), host_files.guard_text(service, unit, watched=True))
    paths = "unit_settings=$PWD runner_files=$PWD firewall_state=$PWD firewall_link=$PWD/link libvirt_hook=$PWD/hook"
    paths += " configuration=$PWD/corosync.conf node_state=$PWD replica=$PWD/files.sqlite witness_state=$PWD"
    paths += " deferred_purge=$PWD/purge stopped_by_removal=$PWD/stopped"
    return lambda command: shell(tmp_path, f". '{LIBRARY}'\n{paths}\n{SYSTEMCTL}\n{command}")


@pytest.fixture
def call_booted(call, tmp_path):
    """Like `call`, with each unit's state in UNIT.state. Neither Python nor umount and chattr are in the PATH."""
    (tmp_path / "bin").mkdir()
    for program in ("basename", "cat", "grep", "rm", "sort"):
        (tmp_path / "bin" / program).symlink_to(shutil.which(program))
    return lambda command: call(f"PATH=$PWD/bin\n{UNIT_STATES}\n{command}")


@pytest.mark.parametrize("state", ["active", "activating", "deactivating"])
def test_a_removal_waits_for_the_runner_first_and_keeps_the_guards(call_booted, tmp_path, state):
    units = ["totemd-services", "totemd-files-mount", "totemd-files", "totemd"]
    for unit in (*units, "totemd-firewall.timer"):
        (tmp_path / f"{unit}.state").write_text(state)
    assert call_booted("stop_node").split() == units
    assert host_files.read_guards().keys() == SERVICES.keys()


def test_only_enabled_units_that_ran_are_resumed_and_only_once(call_booted, tmp_path):
    for unit in ("totemd", "totemd-web"):
        (tmp_path / f"{unit}.state").write_text("active")
    call_booted("stop_node")
    assert call_booted("take_stopped_units").split() == ["totemd"]
    assert call_booted("take_stopped_units") == ""


def write_hook(directory, library):
    """Copy apt's hook, with this text as removal.sh, and with the daemon's state in the working directory."""
    hook = directory / "deb/apt/check"
    text = (LIBRARY.parent / "deb/apt/check").read_text().replace(f"={DEFAULT_STATE_DIR}/", "=")
    hook.parent.mkdir(parents=True)
    host_files.update(hook, text, executable=True)
    (directory / LIBRARY.name).write_text(library)
    return hook


@pytest.mark.parametrize(
    ("plan", "is_checked"),
    [
        ("totemd 0.5.0 > - **REMOVE**", True),
        ("python3 3.11.2-1+b1 < 3.13.5-1 /var/cache/apt/archives/python3.deb", False),
        ("totemd-corosync 0.5.0 > - **REMOVE**", True),
        ("totemd 0.5.0 < 0.6.0 /root/totemd.deb", False),
        ("totemd-patroni 0.5.0 > - **REMOVE**", False),
    ],
)
def test_apt_is_stopped_only_for_a_removal(tmp_path, plan, is_checked):
    hook = write_hook(tmp_path, "check_daemon_unused() { false; }\nreplaces_corosync() { true; }\n")
    text = f"VERSION 2\nAPT::Architecture=amd64\n\n{plan}\nvim 1 < 2 **CONFIGURE**\n"
    assert subprocess.run([hook], input=text, text=True, check=False).returncode == is_checked


@pytest.mark.parametrize(
    ("committed", "version", "is_refused"),
    [
        ("0.7\n", "0.6.0", True),
        ("0.10\n", "0.9.3+202701010000", True),
        ("0.7\n", "0.7.0~dev0", False),
        ("0.7\n", "0.10.0", False),
        ("0.6\n", "0.6.0", False),
        ("\0\0\0\0", "0.6.0", False),
        (None, "0.6.0", False),
    ],
)
@pytest.mark.skipif(not Path("/usr/bin/dpkg").exists(), reason="needs dpkg")
def test_apt_does_not_go_back_to_before_the_cluster_version(tmp_path, committed, version, is_refused):
    hook = write_hook(tmp_path, LIBRARY.read_text())
    if committed is not None:
        (tmp_path / COMMITTED_FILE).write_text(committed)
    plan = f"VERSION 2\n\ntotemd 0.7.1 > {version} /root/totemd.deb\n"
    environment = {"PATH": "/usr/bin:/bin"}
    done = subprocess.run([hook], input=plan, text=True, cwd=tmp_path, env=environment, capture_output=True)
    assert (done.returncode, "cannot go back" in done.stderr) == (is_refused, is_refused)


def test_apt_obeys_the_hook_but_works_without_it(tmp_path):
    settings = (LIBRARY.with_name("deb") / "apt/apt.conf").read_text().replace("/usr/share/totemd/apt", str(tmp_path))
    command = re.search('Pre-Install-Pkgs { "(.*)"', settings)[1]
    shell(tmp_path, command)
    (tmp_path / "check").symlink_to("/bin/false")
    with pytest.raises(subprocess.CalledProcessError):
        shell(tmp_path, command)


@pytest.mark.parametrize("daemon", ["totemd", "corosync"])
@pytest.mark.parametrize("relation", ["Before", "RequiredBy", "RequisiteOf", "BoundBy", "ConsistsOf"])
def test_a_removal_is_refused_only_while_daemon_and_manager_run(call, tmp_path, daemon, relation):
    if daemon == "corosync":
        (tmp_path / "corosync.service").write_text("totemctl replace-corosync")
    related = "manager.service web.service totemd-web.service multi-user.target"
    properties = f"unit_property() {{ case $2 in *{relation}*) echo {related} ;; esac; }}"

    def verdict(*running):
        for unit in (daemon, "manager", "web", "totemd-web", "multi-user.target"):
            (tmp_path / f"{unit}.state").write_text("active" if unit in running else "inactive")
        return call(f"{UNIT_STATES}\n{properties}\ncheck_daemon_unused 2>&1 || echo refused")

    assert verdict("manager") == ""
    assert verdict(daemon, "web", "totemd-web", "multi-user.target") == ""
    said = verdict(daemon, "manager")
    assert said.endswith("refused\n")
    assert f"systemctl stop manager.service {daemon}.service\n" in said


def test_the_library_has_the_paths_that_python_writes():
    words = re.split(r'[\s="]', LIBRARY.read_text())
    for path in (host_files.UNITS, host_files.RUN, node.STATE, node.RUN, nftables_unit.DROP_IN):
        assert str(path) in words


def test_a_removal_says_what_stays(call, tmp_path):
    said = call("explain_removal purge .")
    assert set(SERVICES) <= set(said.split())
    assert "firewall" not in said
    assert "may still run" not in said
    disable, purge, finish = re.findall("^  here: (.*)", said, re.MULTILINE)
    assert call(disable).split() == ["disable", MOUNT, "web.service"]
    assert (purge, finish) == ("purge", f"sh {tmp_path}/purge")

    call("release_guards")
    assert call("explain_removal purge .") == ""
    (tmp_path / node.SCRIPT.name).touch()
    assert "will not be loaded" in call("explain_removal purge .")
    (tmp_path / node.BOOT_UNIT).write_text("[Unit]")
    (tmp_path / host_files.ServiceFiles("db").resources.name).touch()
    said = call("explain_removal purge .")
    assert "last firewall stays" in said
    assert "Service db may still run here" in said


def configuration(leaving):
    """Return a corosync.conf with the nodes 1 and 12, of which `leaving` are marked."""
    nodes = (
        f"node {{\nnodeid: {nodeid}\nring0_addr: 192.0.2.{nodeid}\nuuid: {nodeid:032x}\n}}\n" for nodeid in (1, 12)
    )
    return reduce(mark_leaving, leaving, f"totem {{\nconfig_version: 1\n}}\nnodelist {{\n{''.join(nodes)}}}\n")


def counting(*nodeids):
    return {replicas.FILE: json.dumps({"cluster_id": "1", "counted": nodeids})}


def identity(nodeid):
    return Identity(nodeid.to_bytes(16), bytes(32)).to_bytes().decode()


MEMBER = {
    IDENTITY_FILE: identity(1),
    "ringid_1": "",
    "files.sqlite": "",
    "corosync.conf": configuration([]),
    **counting(1, 12),
}
LEFT = MEMBER | {"corosync.conf": configuration([1])} | counting(12)
SEPARATED = {"separated-20270101-000000": "", "files.sqlite": ""}


@pytest.mark.parametrize(
    ("files", "role"),
    [
        pytest.param({}, "", id="never used"),
        pytest.param({"corosync.conf": configuration([])}, "", id="only corosync has run"),
        pytest.param(MEMBER, "node", id="member"),
        pytest.param(MEMBER | counting(12), "node", id="member without a vote"),
        pytest.param(LEFT, "", id="left"),
        pytest.param(LEFT | {"files.sqlite": None, replicas.FILE: None}, "", id="left without a replica"),
        pytest.param(LEFT | counting(1, 12), "node", id="the replica still counts"),
        pytest.param(LEFT | counting(), "node", id="the store knew no replicas"),
        pytest.param(LEFT | {replicas.FILE: None}, "node", id="the store has not reported"),
        pytest.param(LEFT | {"corosync.conf": configuration([12])}, "node", id="another node leaves"),
        pytest.param(LEFT | {IDENTITY_FILE: identity(12)} | counting(1), "node", id="an earlier node leaves"),
        pytest.param(LEFT | {"corosync.conf": None}, "node", id="corosync was purged"),
        pytest.param(LEFT | {IDENTITY_FILE: "\0\0"}, "node", id="damaged identity"),
        pytest.param({IDENTITY_FILE: identity(1)}, "node", id="joined, and never started"),
        pytest.param({"ringid_1": ""}, "node", id="configured by hand"),
        pytest.param({"files.sqlite": ""}, "node", id="the state is elsewhere"),
        pytest.param({node.SCRIPT.name: ""}, "node", id="only the firewall"),
        pytest.param(SEPARATED, "", id="separated"),
        pytest.param(SEPARATED | {"corosync.conf": ""}, "node", id="half separated"),
        pytest.param(SEPARATED | MEMBER | {"corosync.conf": None}, "node", id="joined again"),
        pytest.param(SEPARATED | {"ringid_1": ""}, "node", id="started again with a configuration elsewhere"),
        pytest.param({"certificate.pem": ""}, "", id="former witness"),
        pytest.param(LEFT | {f"01{storage.SUFFIX}": ""}, "witness", id="witness"),
    ],
)
def test_a_host_counts_as_in_its_cluster_until_its_disk_proves_that_it_has_left(call, tmp_path, files, role):
    call("release_guards")
    for name, text in files.items():
        if text is not None:
            (tmp_path / name).write_text(text)
    assert call("cluster_role").strip() == role


@pytest.mark.parametrize("fault", ["", "deferred_purge=absent/purge", "source=/dev/null"])
def test_a_purge_of_a_node_succeeds_and_names_only_a_complete_script(call, tmp_path, fault):
    said = call(f"delete_node() {{ false; }}\nsource='{LIBRARY}'\n{fault}\npurge_node \"$source\" .")
    assert (f"  sh {tmp_path}/purge\n" in said) == (tmp_path / "purge").exists() == (not fault)
    call("take_stopped_units")
    assert not (tmp_path / "purge").exists()


@pytest.mark.parametrize("role", ["node", "witness", ""])
def test_a_purge_deletes_only_a_host_without_a_role(call, role):
    said = call(f"cluster_role() {{ echo {role}; }}\ndelete_node() {{ echo DELETED; }}\npurge_node '{LIBRARY}' .")
    assert ("DELETED" in said) == (not role)


def test_a_deferred_purge_spares_a_package_that_is_installed_again(call):
    said = call("has_package() { true; }\ndelete_node() { echo DELETED; }\nbooted() { false; }\n! finish_purge . 2>&1")
    assert "installed again" in said
    assert "DELETED" not in said


@pytest.mark.parametrize("foreign", [[], ["identity"], ["bin"]])
def test_an_uninstallation_deletes_only_what_was_installed(call, tmp_path, foreign):
    home = tmp_path / "totemd"
    for name in ("releases/1/bin", "system-python", *foreign):
        (home / name).mkdir(parents=True)
    (home / "current").symlink_to("releases/1")
    assert call("delete_installation totemd") == ""
    assert [path.name for path in home.glob("*")] == foreign
    assert home.exists() == bool(foreign)


def test_an_uninstallation_deletes_the_virtual_environment_of_the_previous_release(call, tmp_path):
    venv.create(tmp_path / "totemd", symlinks=True)
    assert call("delete_installation totemd") == ""
    assert not (tmp_path / "totemd").exists()


def test_a_removal_keeps_the_firewall_whose_disk_is_not_mounted(call, tmp_path):
    unit = tmp_path / node.BOOT_UNIT
    unit.write_text("[Unit]")
    (tmp_path / "link").symlink_to(unit)
    call(f"save_firewall_units . && rm {unit} && restore_firewall_units .")
    assert unit.exists()
    assert "will not be loaded" in call("explain_removal purge .")


@pytest.mark.parametrize(
    ("mounted", "left"),
    [
        ("totemd-guard totemd-files", ""),
        ("totemd-guard", ""),
        ("/dev/sdb1", "/dev/sdb1"),
        ("/dev/sdb1 totemd-files", "/dev/sdb1"),
        ("totemd-guard /dev/sdb1", "totemd-guard /dev/sdb1"),
    ],
)
def test_a_removal_unmounts_only_the_shared_files_and_their_guard(call, tmp_path, mounted, left):
    (tmp_path / "mounted").write_text(mounted.replace(" ", "\n") + "\n")
    tools = "findmnt() { cat mounted; }; umount() { sed -i '$d' mounted; }; chattr() { echo unprotected; }"
    said = call(f"{UNIT_STATES}\n{tools}\nrelease_mount_point")
    assert (tmp_path / "mounted").read_text().split() == left.split()
    assert bool(said) == (not left)


def test_a_link_is_deleted_but_never_followed(call, tmp_path):
    backup = tmp_path / "totemd/backup"
    host_files.update(backup, "")
    (tmp_path / "state").symlink_to("totemd")
    assert str(backup.parent) in call("delete_directories $PWD/state/")
    assert backup.exists()
    assert not (tmp_path / "state").is_symlink()


def test_a_mount_is_spared_also_if_a_parent_of_the_directory_is_a_link(call, tmp_path):
    state = tmp_path / "disk/state"
    (state / "deep/disk 1").mkdir(parents=True)
    for file in ("own", "deep/own", "deep/disk 1/foreign"):
        (state / file).touch()
    (tmp_path / "var").symlink_to("disk")
    (tmp_path / "mounts").write_text(f"30 20 8:1 /data {state}/deep/disk\\0401 rw - ext4 /dev/sda1 rw\n")
    assert "var/state/deep/disk 1" in call("mount_table=mounts; delete_directories $PWD/var/state")
    assert [path.name for path in state.rglob("*") if path.is_file()] == ["foreign"]


def test_a_purge_keeps_only_the_services_with_a_disk_or_an_enabled_unit_blocked(call, tmp_path):
    override = tmp_path / "web.service.d/override.conf"
    override.touch()
    said = call("release_guards")
    holds = {host_files.hold_path("db", unit) for unit in (MOUNT, "db.service")}
    holds.add(host_files.hold_path("db2", "web.service"))
    assert set(tmp_path.glob("*/*")) == {override, *holds}
    for hold in holds:
        assert hold.read_text().endswith(f"[Unit]\nConditionPathExists=!{hold}\n")
    for allow in re.findall("^  (.*)", said, re.MULTILINE):
        call(allow)
    assert set(tmp_path.glob("*/*")) == {override}


def test_a_purge_frees_docker_and_libvirt(call, tmp_path):
    assert f"libvirt_hook={host_files.LIBVIRT_HOOK}\n" in LIBRARY.read_text()
    assert call("release_supervisors") == ""
    guards = (*map(host_files.supervisor_drop_in, ("docker.service", "machine-.scope")), tmp_path / "hook")
    for guard in guards:
        host_files.update(guard, "")
    assert "restart policies" in call("release_supervisors")
    assert not any(guard.exists() for guard in guards)


def test_guards_stay_if_a_disk_cannot_be_blocked(call):
    host_files.hold_path("db", MOUNT).mkdir()
    with pytest.raises(subprocess.CalledProcessError):
        call("release_guards")
    assert host_files.read_guards().keys() == SERVICES.keys()


@pytest.mark.parametrize(
    ("change", "actions"),
    [
        ("true", ["wrapped"]),
        ("echo 'rules# count 7' >kernel", ["wrapped"]),
        ("echo other >kernel", ["loaded", "wrapped"]),
        ("rm kernel listing", ["loaded", "wrapped"]),
        ("rm kernel; : >listing", ["loaded", "wrapped"]),
        ("rm kernel; touch unloaded", []),
        ("rm kernel saved", []),
    ],
)
def test_the_fallback_loads_only_a_wanted_table_that_is_damaged(tmp_path, change, actions):
    script = NFT + fallback.script(**{name: tmp_path / name for name in ("saved", "listing", "unloaded", "wrap")})
    shell(tmp_path, f"echo rules | tee saved listing kernel; echo echo wrapped >wrap; {change}")
    assert shell(tmp_path, script).split() == actions
    assert "loaded" not in shell(tmp_path, script)
