"""A process keeps the files of its own release until it restarts, also if the upgrade fails or is interrupted."""

import re
import shutil
import subprocess
import sys
import zipfile
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from debs import INSTALL, ROOT, boot, put

from totemd import __version__
from totemd_lab.booted import NAMES
from totemd_lab.booted.outlet import Outlet, install_agent
from totemd_lab.offline import fetch_wheels
from totemd_lab.released import PREVIOUS_RELEASE

pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.slow,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(not Path("/usr/bin/dpkg-deb").exists(), reason="needs dpkg"),
    pytest.mark.first,
]

HOME = "/usr/lib/totemd"
OLD_LIBRARIES = f"{HOME}/lib/python3*/site-packages"
DEBIAN_PYTHON = "/usr/bin/python3"
COMMANDS = ("totemd", "totemctl", "totemd-files", "totemd-services")
UNITS = ("totemd-services", "totemd", "totemd-files")
APPS = dict.fromkeys(("app.service", "shop.service"), "[Service]\nExecStart=sleep infinity\n")
UNPACK = ("dpkg", "--unpack")
INSTALL_S = 400
GUARD = "/var/lib/totemd-services/supervisors/guard.sh"
LATE_PROGRAM = """
import sys
import totemd.client
print(totemd.__file__, flush=True)
input()
assert "totemd.client._files" not in sys.modules
with totemd.client.open_files() as files:
    files.put("/late", b"")
print(sys.modules["totemd.client._files"].__file__)
"""
"""Prints the file of its first module. After a line of input, it does the same for one that it imports late."""
KILL_DPKG = f"""
dpkg --install "$0" &
timeout 200 sh -c 'until [ -d {HOME}/package/lib ]; do sleep 0.01; done'
kill -KILL $!
wait
"""


@pytest.fixture(scope="session")
def old_source(build_release):
    return build_release(PREVIOUS_RELEASE)


@pytest.fixture(scope="session")
def old_package(old_source):
    (package,) = old_source.glob("build/totemd_*.deb")
    return package


@pytest.fixture(scope="session")
def old_wheels(old_source, tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheels")
    fetch_wheels(old_source, DEBIAN_PYTHON, directory, "lz4")
    return directory


@pytest.fixture
def node(room, old_package):
    """Return a cluster of one host, which runs a service with the package of 0.6.0."""
    machine = boot(room, 1, 0, APPS, "hake")
    dpkg(machine, INSTALL, old_package)
    room.create_cluster(["hake"], failure_timeout_s=5)
    machine.must("totemctl", "service", "add", "app", "--unit", "app.service")
    return machine


def sh(machine, script, *arguments):
    return machine.must("sh", "-ec", script, *arguments, timeout_s=INSTALL_S)


def dpkg(machine, command, package):
    output = machine.must(*command, put(machine, package), timeout_s=INSTALL_S)
    assert not re.search("warning: (?!downgrading)", output), output
    return output


def forbid_restarts(machine):
    sh(machine, "printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d")


def pids(machine):
    return [machine.property(unit, "MainPID") for unit in UNITS]


def diversions(machine):
    return sorted(machine.must("dpkg-divert", "--list").splitlines())


def interpreter(machine):
    """Return the Python of the release that the commands start."""
    return sh(machine, 'head -n 1 "$(command -v totemd)"').split()[0].removeprefix("#!")


def check_commands(machine, version):
    for command in COMMANDS:
        assert command in machine.must(command, "--help")
    assert f" {version}" in machine.must("totemctl", "--version")
    machine.must("totemctl", "service", "status", "app")
    assert machine.must(DEBIAN_PYTHON, "-Bc", "import totemd; print(totemd.__version__)") == f"{version}\n"


def check_dpkg(machine, earlier_diversions):
    assert diversions(machine) == earlier_diversions
    assert machine.must("dpkg", "--audit", "totemd") == ""
    # The hosts of some test machines install no documentation.
    assert not re.findall(r"(?m)^(?!missing +/usr/share/(?:doc|man|lintian)/).+", machine.must("dpkg", "-V", "totemd"))


def check_only_one_release(machine, home):
    assert set(machine.must("ls", "-A", home).split()) - {"package"} == {"current", "releases", "system-python"}
    assert len(machine.must("ls", f"{home}/releases").split()) == 1


@contextmanager
def keeping_files(machine):
    """Check that the block changes no file of the present release."""
    release = Path(interpreter(machine)).parents[1]
    # One file for each use, because the blocks can be nested.
    sums = machine.must("mktemp").strip()
    sh(machine, f"find {release}/lib {release}/bin/python3 -xtype f ! -name '*.pyc' -exec sha256sum {{}} + >{sums}")
    yield
    machine.must("sha256sum", "--check", "--quiet", sums)


@contextmanager
def keeping_processes(machine):
    before = pids(machine)
    assert "0" not in before
    yield
    assert pids(machine) == before


@contextmanager
def importing_late(machine, python):
    """Start a program, and check that after the block it imports more from the same directory."""
    command = machine.command([python, "-Ic", LATE_PROGRAM])
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
        package = Path(program.stdout.readline()).parent
        yield
        late, _ = program.communicate("\n", timeout=60)
    assert program.returncode == 0
    assert late == f"{package}/client/_files.py\n"
    assert "/current/" not in late


def boot_three(room, package_of_peers):
    hake, ling, tope = (boot(room, number, 0, APPS, name) for number, name in enumerate(NAMES, 1))
    for machine in (ling, tope):
        dpkg(machine, INSTALL, package_of_peers)
    for machine in (hake, ling):
        machine.install("fencing", upgrade=False)
        install_agent(machine)
    return hake


@contextmanager
def fencing_and_guarding(room):
    """Form a cluster. After the block, the same runner on hake must install its first guard, and fence ling."""
    hake, ling, _ = room.nodes
    room.create_cluster(NAMES[:2], failure_timeout_s=5)
    room.add_witness("tope", via="hake")
    room.wait_for_witness("hake")
    guard = sh(hake, f"cat {Path(interpreter(hake)).parents[1]}/lib/*/*/totemd/ha/runner/supervisors/guard.sh")
    with ExitStack() as stack:
        outlet = stack.enter_context(closing(Outlet(ling, hake.out / "power")))
        stack.enter_context(closing(Outlet(hake, ling.out / "power")))
        for name, peer in (("hake", "ling"), ("ling", "hake")):
            room.shell(name, f"totemctl fence set {peer} -", "fence_lab\nstatus_file=/lab/out/power")
        room.shell("hake", "totemctl service add app --unit app.service --prefer ling --grace 3 --fencing power")
        ling.wait_active("app.service")
        stack.enter_context(keeping_processes(hake))
        with keeping_files(hake), importing_late(hake, interpreter(hake)), importing_late(hake, DEBIAN_PYTHON):
            yield

        assert not hake.path(GUARD).exists()
        room.shell("ling", "totemctl service add shop --unit shop.service --prefer hake --payload docker:shop")
        room.wait("hake has the guard", hake.path(GUARD).exists)
        assert hake.path(GUARD).read_text() == guard

        room.wait_for_witness("hake")
        room.partition([ling])
        hake.wait_active("app.service", timeout_s=120)
        assert outlet.switched_off


@pytest.mark.parametrize("command", [UNPACK, INSTALL], ids=["unpacked", "configured"])
def test_the_runner_of_0_6_fences_and_guards(room, packages, old_package, command):
    hake = boot_three(room, old_package)
    dpkg(hake, INSTALL, old_package)
    with fencing_and_guarding(room):
        forbid_restarts(hake)
        dpkg(hake, command, packages["totemd"])
    check_commands(hake, "0.6.0" if command == UNPACK else __version__)


def test_the_runner_of_this_release_fences_and_guards(room, packages):
    hake = boot_three(room, packages["totemd"])
    dpkg(hake, INSTALL, packages["totemd"])
    with fencing_and_guarding(room):
        forbid_restarts(hake)
        with keeping_files(hake):
            dpkg(hake, UNPACK, packages["newer"])
        check_commands(hake, __version__)
        sh(hake, "dpkg --configure -a")
        # The daemon runs a child process for this, which imports everything anew.
        hake.must(interpreter(hake).replace("-newer", ""), "-Pm", "totemd.cli.cluster.guards")
    assert "-newer/" in interpreter(hake)


def test_make_install_keeps_0_6_until_the_restarts(room, old_source, old_package, old_wheels):
    hake = boot_three(room, old_package)
    fetch_wheels(ROOT, sys.executable, hake.out / "wheels")
    shutil.copytree(old_wheels, hake.out / "wheels", dirs_exist_ok=True)
    shutil.copytree(old_source, hake.out / "old")
    make = "COMPILE=0 PIP_COMPILE=false PIP_NO_INDEX=1 PIP_FIND_LINKS=/lab/out/wheels make install"
    upgrade = f"cd /lab/source; {make} PYTHON=/lab/python/bin/python3"
    sh(hake, f"rm /opt/totem*; cd /lab/out/old; {make}; ln -s /usr/local/sbin/totem* /lab/bin")
    with fencing_and_guarding(room):
        assert f"systemctl restart {' '.join(UNITS)}\n" in sh(hake, upgrade)
    check_commands(hake, __version__)

    hake.must("systemctl", "stop", "totemd-services.path", *UNITS, timeout_s=INSTALL_S)
    sh(hake, upgrade)
    check_only_one_release(hake, "/opt/totemd")


def test_old_releases_go_once_their_last_program_has_ended(node, packages):
    node.must("dpkg-divert", "--no-rename", "--package", "other", "/usr/bin/other")
    sh(node, f"dpkg-divert --no-rename --local {OLD_LIBRARIES}/totemd/ids.py")
    earlier = diversions(node)
    # Such a program has mapped no file of 0.6.0.
    with keeping_files(node), importing_late(node, DEBIAN_PYTHON):
        before = pids(node)
        dpkg(node, INSTALL, packages["totemd"])
        assert not set(before) & set(pids(node))
        node.must("totemctl", "files", "wait", "--no-mount")
    check_dpkg(node, earlier)

    with keeping_files(node), importing_late(node, DEBIAN_PYTHON):
        dpkg(node, INSTALL, packages["newer"])
        node.must("totemctl", "files", "wait", "--no-mount")
    node.must("test", "!", "-e", f"{HOME}/lib")

    dpkg(node, INSTALL, packages["totemd"])
    check_only_one_release(node, HOME)
    check_dpkg(node, earlier)


def test_an_unpack_that_fails_or_is_killed_can_be_repeated(node, packages, old_package):
    earlier = diversions(node)
    package = put(node, packages["totemd"])
    with keeping_files(node), keeping_processes(node):
        node.must("mount", "--mkdir", "-t", "tmpfs", "-o", "size=1m", "small", f"{HOME}/package")
        assert "No space left on device" in sh(node, f"! dpkg --install {package}")
        sh(node, f"umount {HOME}/package; rmdir {HOME}/package")
        check_dpkg(node, earlier)
        check_commands(node, "0.6.0")

        sh(node, KILL_DPKG, package)
        assert "half-installed" in node.must("dpkg", "--status", "totemd")
        check_commands(node, "0.6.0")

        forbid_restarts(node)
        dpkg(node, INSTALL, old_package)
        check_commands(node, "0.6.0")

        dpkg(node, UNPACK, packages["totemd"])
        check_commands(node, "0.6.0")
    sh(node, "rm /usr/sbin/policy-rc.d; dpkg --configure -a")
    check_dpkg(node, earlier)
    assert __version__ in node.status()["version"]


def test_an_interrupted_upgrade_can_be_taken_back_or_removed(node, packages, old_package):
    earlier = diversions(node)
    dpkg(node, UNPACK, packages["totemd"])
    # The files that are there need not be those of the package that comes back.
    sh(node, f"for file in {OLD_LIBRARIES}/totemd/ids.py; do echo >>$file; done")
    dpkg(node, INSTALL, old_package)
    check_dpkg(node, earlier)
    assert node.must("find", HOME, "-name", "*.dpkg-*", "-o", "-name", "diverted") == ""

    node.wait_active("totemd-services")
    with keeping_files(node), keeping_processes(node):
        dpkg(node, UNPACK, packages["totemd"])
        assert "install the package and remove it again" in sh(node, "dpkg --remove totemd")
    assert diversions(node) == earlier

    sh(node, f"dpkg --install {put(node, packages['totemd'])}; dpkg --remove totemd")
    assert pids(node) == ["0"] * len(UNITS)
    node.must("test", "!", "-e", HOME)


def test_a_node_goes_back_to_0_6_and_forward_again(node, packages, old_package):
    earlier = diversions(node)
    # This also keeps the cluster version from rising.
    forbid_restarts(node)
    with keeping_files(node), keeping_processes(node):
        dpkg(node, INSTALL, packages["totemd"])
        with keeping_files(node), importing_late(node, interpreter(node)):
            dpkg(node, INSTALL, old_package)
            check_dpkg(node, earlier)
            check_commands(node, "0.6.0")
        dpkg(node, UNPACK, packages["totemd"])
        check_commands(node, "0.6.0")
    sh(node, "rm /usr/sbin/policy-rc.d; dpkg --configure -a")
    check_dpkg(node, earlier)
    check_only_one_release(node, HOME)


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_a_release_that_refuses_the_configuration_does_not_become_current(
    room, packages, old_package, old_wheels, is_running
):
    machine = boot(room, 1, 1)
    dpkg(machine, INSTALL, old_package)
    (wheel,) = old_wheels.glob("lz4-*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(machine.path(sh(machine, f"echo {OLD_LIBRARIES}").strip()))
    configuration = "/etc/corosync/corosync.conf"
    sh(machine, rf"sed -i 's/transport: udpu/transport: knet\nknet_compression_model: lz4/' {configuration}")
    if is_running:
        machine.must("systemctl", "start", "totemd")
    pid = machine.property("totemd", "MainPID")

    with keeping_files(machine):
        output = sh(machine, f"! dpkg --install {put(machine, packages['totemd'])}")
    assert "lz4" in output
    assert machine.property("totemd", "MainPID") == pid
    sh(machine, "systemctl daemon-reload; systemctl restart totemd")
    assert "0.6.0" in machine.status()["version"]

    sh(machine, f"sed -i s/lz4/zlib/ {configuration}; dpkg --configure -a")
    assert __version__ in machine.status()["version"]
