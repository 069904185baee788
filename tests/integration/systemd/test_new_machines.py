"""Installation on fresh hosts.

Runs make install, `totemctl replace-corosync` and `apt install pacemaker pcs`, takes a cluster through its lifecycle
with pcs, and then restores corosync.
"""

import re
import shutil
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from test_service_replaces_corosync import place_of_resource, running

from totemd_lab.booted import ROOT, BootedCluster, BootedNode
from totemd_lab.constraints import assert_locked
from totemd_lab.offline import fetch_wheels, fetched
from totemd_lab.waiting import wait_until

pytestmark = [
    pytest.mark.root,
    pytest.mark.systemd,
    pytest.mark.corosync,
    pytest.mark.slow,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(not shutil.which("apt-get"), reason="needs Debian's apt"),
    pytest.mark.installs,
]

NAMES = ["n1", "n2", "n3"]
PYENV = "/root/.pyenv/versions/3.15"
"""Where the hosts have the Python with which they install totemd. Only root can read it."""

OF_CLUSTERS = ["corosync", "pacemaker", "pacemaker-cli-utils", "pacemaker-common", "pacemaker-resource-agents"]

FORGET = f"""
rm -rf /lab/bin/totem* /usr/local/sbin/totem* /usr/local/lib/systemd /etc/tmpfiles.d
userdel totemd
mount --bind /lab/units /usr/lib/systemd/system
mount -t tmpfs -o mode=700 lab /root
apt-get purge --yes {" ".join(OF_CLUSTERS)}
rm -rf /etc/corosync /var/lib/corosync /var/lib/pacemaker /usr/sbin/policy-rc.d
! command -v totemctl corosync pacemakerd pcs
printf '127.0.0.1 localhost\\n10.78.0.1 n1\\n10.78.0.2 n2\\n10.78.0.3 n3\\n' >/etc/hosts
cp /lab/out/packages/*.deb /var/cache/apt/archives
mount --bind /lab/out/lists /var/lib/apt/lists
"""

INSTALL = f"""
mkdir /root/totemd
cd /root/totemd
tar --create --directory=/lab/source --exclude=./.venv* --exclude=./.git --exclude=./build \
    --exclude=./.*_cache --exclude=./.hypothesis --exclude=__pycache__ . | tar --extract
mkdir -p {PYENV}
cp -r /lab/python/bin /lab/python/lib {PYENV}
PIP_COMPILE=false PIP_NO_INDEX=1 PIP_FIND_LINKS=/lab/out/wheels make install PYTHON={PYENV}/bin/python3 >/tmp/said
grep "on a copy of {PYENV}/bin/python3" /tmp/said
rm -r {PYENV}
test -z "$(grep -rlF {PYENV} /opt/totemd)"
totemd --version | grep "plain Python: "
setpriv --reuid=nobody --clear-groups /usr/bin/python3 -Ic 'from totemd.client import blocking, open_files'
ls /usr/local/share/totemd/wheel/totemd-*-py3-none-any.whl
totemctl replace-corosync
apt-get install --yes --no-install-recommends {" ".join(OF_CLUSTERS)} pcs
! pgrep -x corosync
echo hacluster:secret | chpasswd
systemctl start pcsd.service
pcs cluster destroy
"""
"""The installation script. Without a package index, mypy is not available for compiling.

The last step handles the file that Debian's package ships; see docs/corosync.md.
"""


@pytest.fixture(scope="module")
def brought(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Download the wheels and packages for the hosts, which have no external network."""
    directory = tmp_path_factory.mktemp("brought")
    fetch_wheels(ROOT, sys.executable, directory / "wheels")
    for name in ("packages", "lists"):
        (directory / name / "partial").mkdir(parents=True)
    # This host's apt lists may be stale or missing, and the test hosts' lists must match the downloaded versions.
    places = [
        f"Dir::Cache::archives={directory}/packages",
        f"Dir::State::lists={directory}/lists",
        "Debug::NoLocking=1",
    ]
    apt = ["apt-get", "-qq", "--yes", *(word for place in places for word in ("-o", place))]
    fetched(*apt, "update")
    fetched(*apt, "--download-only", "--no-install-recommends", "--reinstall", "install", *OF_CLUSTERS, "pcs")
    return directory


@pytest.fixture
def machines(brought: Path) -> Iterator[list[BootedNode]]:
    with BootedCluster() as room:
        made = [room.boot(number) for number in (1, 2, 3)]
        for machine in made:
            shutil.copytree(brought, machine.out, dirs_exist_ok=True)
        on_each(made, lambda machine: told(machine, FORGET))
        on_each(made, lambda machine: told(machine, INSTALL))
        assert_locked(told(made[0], "ls /opt/totemd/current/lib/*/site-packages"))
        yield made


def on_each(machines: list[BootedNode], work: Callable[[BootedNode], object]) -> None:
    with ThreadPoolExecutor(len(machines)) as threads:
        list(threads.map(work, machines))


def told(machine: BootedNode, script: str) -> str:
    """Run a script as root, assert that it succeeds, and return its output."""
    settings = "export PATH=/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root DEBIAN_FRONTEND=noninteractive"
    return machine.must("sh", "-exc", f"{settings}\n{script}", timeout_s=300)


def wait_online(machine: BootedNode, *names: str) -> None:
    """Wait until pacemaker reports exactly these nodes as online."""

    def seen() -> str:
        return machine.run("crm_mon", "-1")[1]

    assert wait_until(lambda: f"Online: [ {' '.join(names)} ]" in seen(), 120, 0.5), seen() + machine.journal()


def daemons(machines: list[BootedNode]) -> set[str]:
    """Return the names of the daemons that run as corosync.service on these hosts ("" for none)."""
    commands = [running(machine, "corosync.service")[0] for machine in machines]
    return {"".join(re.findall(r"sbin/(totemd|corosync) ", command)) for command in commands}


def test_a_cluster_of_pcs_and_back_to_corosync(machines: list[BootedNode]) -> None:
    one, _, three = machines
    authorize = f"pcs host auth {' '.join(NAMES)} -u hacluster -p secret"
    told(one, authorize)
    told(one, f"pcs cluster setup sea {' '.join(NAMES)} transport udp --start --wait=120")
    for machine in machines:
        wait_online(machine, *NAMES)
    for word in ("enable", "disable", "enable"):
        told(one, f"pcs cluster {word} --all")
        assert three.systemctl("is-enabled", "corosync.service")[1] == f"{word}d\n"
    assert daemons(machines) == {"totemd"}

    told(one, "pcs property set stonith-enabled=false && pcs resource create ip ocf:pacemaker:Dummy --wait=60")
    there = place_of_resource(one)
    (other, *_) = (name for name in NAMES if name != there)
    told(one, f"pcs resource move ip {other}")
    assert wait_until(lambda: place_of_resource(one) == other, 60, 0.5), one.run("crm_mon", "-1")[1]

    for away, back in (
        ("pcs cluster stop n3", "pcs cluster start n3 --wait=120"),
        ("pcs cluster node remove n3", "pcs cluster node add n3 --start --wait=120"),
    ):
        told(one, away)
        wait_online(one, "n1", "n2")
        assert daemons([three]) == {""}
        told(one, back)
        wait_online(one, *NAMES)
        assert daemons([three]) == {"totemd"}

    told(one, "pcs cluster destroy --all")
    assert daemons(machines) == {""}
    for machine in machines:
        told(machine, "totemctl replace-corosync --undo")
    told(one, authorize)
    told(one, f"pcs cluster setup sea {' '.join(NAMES)} --start --wait=120")
    for machine in machines:
        wait_online(machine, *NAMES)
    assert daemons(machines) == {"corosync"}
