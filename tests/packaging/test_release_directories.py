"""The shell code that keeps, switches and deletes releases. test_running_releases.py boots hosts for it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PACKAGING = Path(__file__).parents[2] / "packaging"
FIRST, SECOND, THIRD = (f"releases/0.7.0.dev0-2027010112000{number}" for number in (1, 2, 3))
COMMANDS = ("totemd", "totemctl", "totemd-files", "totemd-services")
PRELUDE = f"""
. '{PACKAGING}/releases.sh'
. '{PACKAGING}/deb/keep_0.6.sh'
processes=$PWD/proc diversions=$PWD/diversions old=$PWD/totemd old_commands=$PWD/sbin/totemd
sync() {{ true; }}
"""
OLD_FILES = ("bin/python3", "lib/totemd/ids.py", "pyvenv.cfg", "system-python/__init__.py")
OLD_PATHS = ("bin", "bin/python3", "lib", "lib/totemd", "lib/totemd/ids.py", "pyvenv.cfg")
OTHER_DIVERSIONS = "/bin/sh\n/bin/sh.distrib\ndash\n/etc/totemd-0.6\n/etc/totemd-0.6.distrib\n:\n"
CLIENT = "import totemd; print(flush=True); input(); import msgpack, totemd.late"


def write(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


class Host:
    """A directory with an installation, and its own table of processes."""

    def __init__(self, root):
        self.root, self.home = root, root / "totemd"
        write(root / "proc/self/maps")
        self.start(1, "/sbin/init")

    def run(self, script):
        # The packages' scripts do not have `set -u`, but `make install` does.
        command = ["sh", "-euc", PRELUDE + script]
        return subprocess.run(command, cwd=self.root, stdout=subprocess.PIPE, text=True, check=True).stdout

    def start(self, pid, program, mapped=""):
        write(self.root / f"proc/{pid}/maps", f"7f00-7f01 r--p 00000000 08:01 42    {mapped or program}\n")
        (self.root / f"proc/{pid}/exe").symlink_to(program)

    def end(self, pid):
        self.run(f"rm -r proc/{pid}")

    def add_releases(self):
        for name in (FIRST, SECOND, THIRD):
            write(self.home / name / "bin/python3")
        self.run(f"switch_release totemd {THIRD}")

    def add_0_6(self):
        for name in OLD_FILES:
            write(self.home / name, "old")
        os.utime(self.home / "pyvenv.cfg", (0, 0))

    def tidy(self, home="totemd"):
        """Delete what is unused, and return the releases that are left."""
        self.run(f"delete_unused_releases {home}")
        left = {f"releases/{release.name}" for release in self.home.glob("releases/*")}
        return left | ({"0.6.0"} if (self.home / "lib").exists() else set())

    def keep_0_6(self):
        paths = ["/usr/sbin/totemd", self.home, *(self.home / name for name in (*OLD_PATHS, "system-python"))]
        write(self.root / "tools/dpkg-query", f"#!/bin/sh\nprintf '%s\\n' {' '.join(map(str, paths))}\n")
        self.run("chmod +x tools/*; PATH=$PWD/tools:$PATH; keep_previous_release")

    def diverted(self):
        """Return the substitute of each path that is diverted for totemd, both relative to the installation."""
        lines = (self.root / "diversions").read_text().replace(f"{self.home}/", "").splitlines()
        entries = list(zip(lines[::3], lines[1::3], lines[2::3], strict=True))
        assert len({path for path, _, _ in entries}) == len(entries), "dpkg refuses this list"
        return {path: substitute for path, substitute, package in entries if package == "totemd-0.6"}


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path.resolve())


@pytest.fixture
def old_host(host):
    host.add_0_6()
    write(host.root / "sbin/totemd", "the command of 0.6.0")
    write(host.root / "diversions", OTHER_DIVERSIONS)
    return host


def test_a_release_stays_while_it_is_current_or_mapped(host):
    host.add_releases()
    host.start(20, host.home / FIRST / "bin/python3")
    host.start(30, f"{host.home / SECOND}-newer/bin/python3")
    assert host.tidy() == {FIRST, THIRD}
    host.end(20)
    assert host.tidy() == {THIRD}


@pytest.mark.parametrize("missing", ["proc/self/maps", "proc/1/maps"])
def test_nothing_is_deleted_while_its_users_are_unknown(old_host, missing):
    old_host.add_releases()
    (old_host.root / missing).unlink()
    assert old_host.tidy() == {"0.6.0", FIRST, SECOND, THIRD}


def test_a_home_that_is_a_link_loses_only_its_unused_releases(old_host):
    old_host.add_releases()
    old_host.start(20, old_host.home / FIRST / "bin/python3")
    (old_host.root / "link").symlink_to("totemd")
    foreign = {"releases/20270101120000", "releases/shop-1.2"}
    for name in foreign:
        write(old_host.home / name / "index.html")
    assert old_host.tidy("link") == {"0.6.0", FIRST, THIRD, *foreign}


def test_a_shared_prefix_gets_a_directory_for_totemd(host):
    homes = host.run("for prefix in /usr/local /srv/totemd/tools/ /opt/totemd/; do home_in $prefix; done")
    assert homes.split() == ["/usr/local/totemd", "/srv/totemd/tools/totemd", "/opt/totemd"]


def test_0_6_stays_while_it_is_mapped(old_host):
    old_host.add_releases()
    old_host.start(20, "/usr/bin/uwsgi", mapped=old_host.home / "lib/totemd__mypyc.so")
    assert old_host.tidy() == {"0.6.0", THIRD}
    old_host.end(20)
    old_host.tidy()
    assert sorted(os.listdir(old_host.home)) == ["current", "releases", "system-python"]


def test_0_6_stays_for_each_python_that_may_have_imported_its_client(old_host):
    old_host.add_releases()
    old_host.start(20, "/usr/bin/python3.11 (deleted)")
    old_host.start(21, old_host.home / THIRD / "bin/python3")
    assert old_host.tidy() == {"0.6.0", THIRD}
    old_host.start(30, "/usr/bin/python3.13")
    assert old_host.tidy() == {"0.6.0", THIRD}
    old_host.end(20)
    assert old_host.tidy() == {THIRD}


@pytest.mark.parametrize("by", ["package", "make install"])
def test_the_users_of_0_6_are_listed_anew_after_going_back(old_host, by):
    old_host.start(20, "/usr/bin/python3.11")
    old_host.tidy()
    old_host.end(20)
    old_host.start(30, "/usr/bin/python3.11")
    if by == "package":
        old_host.keep_0_6()
    else:
        (old_host.home / "pyvenv.cfg").touch()
    assert old_host.tidy() == {"0.6.0"}


def test_the_files_of_0_6_are_diverted_until_dpkg_is_done(old_host):
    # The second attempt follows one that was killed.
    for _ in range(2):
        old_host.keep_0_6()
        assert old_host.diverted() == {path: f"diverted/{path}" for path in OLD_PATHS}
        assert (old_host.home / "current/bin/totemd").read_text() == "the command of 0.6.0"
        old_host.run("ln -sf ../totemd/current/bin/totemd sbin")
    old_host.run("umask 077; end_diversions")
    assert (old_host.root / "diversions").read_text() == OTHER_DIVERSIONS
    assert (old_host.root / "diversions").stat().st_mode & 0o777 == 0o644


def test_a_path_that_the_administrator_has_diverted_is_left_alone(old_host):
    own = f"{old_host.home}/lib/totemd/ids.py\n/root/ids.py\n:\n"
    write(old_host.root / "diversions", own)
    old_host.keep_0_6()
    assert set(old_host.diverted()) == set(OLD_PATHS) - {"lib/totemd/ids.py"}
    old_host.run("end_diversions")
    assert (old_host.root / "diversions").read_text() == own


def test_what_dpkg_has_unpacked_under_the_diversions_gets_its_place(old_host):
    old_host.keep_0_6()
    write(old_host.home / old_host.diverted()["lib/totemd/ids.py"], "installed again")
    old_host.run("end_diversions")
    assert (old_host.home / "lib/totemd/ids.py").read_text() == "installed again"
    assert not (old_host.home / "diverted").exists()


@pytest.mark.parametrize(
    ("present", "new", "verdict"),
    [
        ("true", "echo usage", "taken"),
        ("true", "", "refused"),
        ("true", "test $1 != -t && echo usage", "refused"),
        ("false", "test $1 != -t && echo usage", "taken"),
    ],
    ids=["works", "is empty", "refuses the configuration", "has no configuration"],
)
def test_a_release_is_tried_before_the_switch(host, present, new, verdict):
    for command in ("python3", *COMMANDS):
        write(host.root / "new/bin" / command, f"#!/bin/sh\n{new}\n")
    stand_in = 'setpriv() { shift 3; "$@"; }; chmod +x new/bin/*'
    assert host.run(f"{stand_in}; try_release new {present} && echo taken || echo refused").split()[-1] == verdict


def test_a_program_on_the_systems_python_keeps_its_release(host):
    host.add_releases()
    for name in (FIRST, THIRD):
        packages = host.home / name / "lib/python3.15/site-packages"
        write(packages / "totemd/__init__.py", "# An empty file cannot be mapped.")
        for module in ("totemd/late.py", "msgpack.py"):
            write(packages / module, f"print('{name}')")
    write(host.home / "system-python/__init__.py", (PACKAGING / "system_python.py").read_text())
    (host.root / "site").mkdir()
    (host.root / "site/totemd").symlink_to(host.home / "system-python")
    host.run(f"switch_release totemd {FIRST}")

    command = [sys.executable, "-SEc", CLIENT]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=host.root / "site", text=True, **pipes) as program:
        program.stdout.readline()
        (host.root / f"proc/{program.pid}").symlink_to(f"/proc/{program.pid}")
        host.run(f"switch_release totemd {THIRD}")
        assert host.tidy() == {FIRST, THIRD}
        assert program.communicate("\n", timeout=30)[0].split() == [FIRST, FIRST]
    assert host.tidy() == {THIRD}
