"""Software for other architectures, unpacked into a directory. Nothing is installed or registered."""

import sys
import sysconfig
from pathlib import Path

from totemd_lab.constraints import CONSTRAINTS
from totemd_lab.places import Machine, run
from totemd_lab.released import ROOT

FETCH_TIMEOUT_S = 200

_WRAPPER = """\
#!/bin/sh
export PYTHONPATH={path} PYTHONPYCACHEPREFIX={root}/bytecode PYTHONDONTWRITEBYTECODE=
export LD_LIBRARY_PATH={root}/usr/lib/x86_64-linux-gnu
exec {root}/usr/bin/qemu-aarch64 -L {root} -0 "$0" -E PYTHONHOME={root}/conda {root}/conda/bin/python3 "$@"
"""


def unpack(packages: str, root: Path) -> None:
    """Unpack a set of tests/lab/fetch-debs."""
    run(Machine(), [str(ROOT / "tests/lab/fetch-debs"), packages], timeout_s=FETCH_TIMEOUT_S)
    for package in (ROOT / "build/debs" / packages).iterdir():
        run(Machine(), ["dpkg-deb", "--extract", str(package), str(root)])
    # From Debian 13 on, packages have this directory only in /usr.
    if not (root / "lib").exists():
        (root / "lib").symlink_to("usr/lib")


def install_arm64_python(root: Path) -> str:
    """Return a program that runs conda-forge's Python under qemu-user, with our totemd. Needs micromamba."""
    unpack("libc-arm64", root)
    unpack("qemu-user", root)
    create = ["micromamba", "create", "--yes", f"--prefix={root}/conda", "--platform=linux-aarch64"]
    create += ["--override-channels", "--channel=conda-forge", f"python={sysconfig.get_python_version()}"]
    run(Machine(), create, timeout_s=FETCH_TIMEOUT_S)

    # Libraries in plain Python come from the tests' environment.
    install = [sys.executable, "-m", "pip", "install", f"--target={root}/wheels", f"--constraint={CONSTRAINTS}"]
    install += [f"--platform={tag}_aarch64" for tag in ("manylinux2014", "manylinux_2_28", "manylinux_2_34")]
    install += ["--only-binary=:all:", "--no-compile", "cryptography", "msgpack"]
    run(Machine(), install, timeout_s=FETCH_TIMEOUT_S)

    python = root / "python"
    python.write_text(_WRAPPER.format(root=root, path=f"{ROOT}/src:{root}/wheels:{sysconfig.get_path('purelib')}"))
    python.chmod(0o755)
    return str(python)
