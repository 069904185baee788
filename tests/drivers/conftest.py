"""Debian's Patroni and PyPI's with the driver's wheel, and etcd to compare it with."""

import shutil
import subprocess
import tempfile
import zipfile
from importlib.util import find_spec
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from totemd_lab.network.reservations import reserve_port

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def debian():
    """The files of Debian's patroni, etcd-server and PostgreSQL, where any user can read them."""
    subprocess.run([ROOT / "tests/lab/fetch-debs", "patroni"], check=True, timeout=200)
    with tempfile.TemporaryDirectory(prefix="totemd-patroni-") as tree:
        for name in ("patroni", "etcd-server", "postgresql-*[0-9]"):
            for package in (ROOT / "build/debs/patroni").glob(f"{name}_*.deb"):
                subprocess.run(["dpkg-deb", "--extract", package, tree], check=True)
        yield Path(tree)


@pytest.fixture(scope="module")
def installed(debian):
    """A directory for each Patroni, with the driver's wheel unpacked over it."""
    (wheel,) = WheelBuilder(str(ROOT / "drivers/patroni")).build(directory=str(debian), versions=["standard"])
    sources = {
        "debian": debian / "usr/lib/python3/dist-packages/patroni",
        "pypi": Path(find_spec("patroni").origin).parent,
    }
    found = {name: debian / name for name in sources}
    with zipfile.ZipFile(wheel) as archive:
        assert [name for name in archive.namelist() if ".dist-info/" not in name] == ["patroni/dcs/totemd.py"]
        for name, source in sources.items():
            shutil.copytree(source, found[name] / "patroni")
            archive.extractall(found[name])
    return found


@pytest.fixture(scope="module")
def etcd(debian):
    client, peer = (f"http://127.0.0.1:{reserve_port()}" for _ in range(2))
    options = {"data-dir": debian / "data", "listen-client-urls": client, "advertise-client-urls": client}
    options |= {"listen-peer-urls": peer, "initial-advertise-peer-urls": peer, "initial-cluster": f"default={peer}"}
    command = [debian / "usr/bin/etcd", *(f"--{name}={value}" for name, value in options.items())]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        yield {"etcd3": {"url": client}}
        process.kill()
