"""Debian's Patroni on Debian's Python, and PyPI's on that of the tests, with the driver. etcd serves for comparison."""

import shutil
import subprocess
import sys
import sysconfig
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
        for name in ("patroni", "python3-*", "libpq5", "etcd-server", "postgresql-*[0-9]"):
            for package in (ROOT / "build/debs/patroni").glob(f"{name}_*.deb"):
                subprocess.run(["dpkg-deb", "--extract", package, tree], check=True)
        yield Path(tree)


@pytest.fixture(scope="module")
def system_python(debian):
    """The directory through which other Pythons import the client, with the work tree as the current release."""
    home = debian / "usr/lib/totemd"
    packages = Path(sysconfig.get_path("purelib", "posix_prefix", {"base": home / "current"}))
    packages.mkdir(parents=True)
    for name in ("totemd", "msgpack"):
        (packages / name).symlink_to(Path(find_spec(name).origin).parent)
    (home / "system-python").mkdir()
    shutil.copy(ROOT / "packaging/system_python.py", home / "system-python/__init__.py")
    return home / "system-python"


@pytest.fixture(scope="module")
def installed(debian, system_python):
    """The command that starts the Python of each Patroni, over which the driver's wheel is unpacked."""
    (wheel,) = WheelBuilder(str(ROOT / "drivers/patroni")).build(directory=str(debian), versions=["standard"])
    packaged, pypi = debian / "usr/lib/python3/dist-packages", debian / "pypi"
    (packaged / "totemd").symlink_to(system_python)
    shutil.copytree(Path(find_spec("patroni").origin).parent, pypi / "patroni")
    with zipfile.ZipFile(wheel) as archive:
        assert [name for name in archive.namelist() if ".dist-info/" not in name] == ["patroni/dcs/totemd.py"]
        archive.extractall(packaged)
        archive.extractall(pypi)
    # The tree has libpq if this host lacks it.
    libraries = ":".join(map(str, debian.glob("usr/lib/*-linux-*")))
    return {
        "debian": ["env", f"PYTHONPATH={packaged}", f"LD_LIBRARY_PATH={libraries}", "/usr/bin/python3"],
        "pypi": ["env", f"PYTHONPATH={pypi}", f"LD_LIBRARY_PATH={libraries}", sys.executable],
    }


@pytest.fixture(scope="module")
def etcd(debian):
    client, peer = (f"http://127.0.0.1:{reserve_port()}" for _ in range(2))
    options = {"data-dir": debian / "data", "listen-client-urls": client, "advertise-client-urls": client}
    options |= {"listen-peer-urls": peer, "initial-advertise-peer-urls": peer, "initial-cluster": f"default={peer}"}
    command = [debian / "usr/bin/etcd", *(f"--{name}={value}" for name, value in options.items())]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        yield {"etcd3": {"url": client}}
        process.kill()
