"""Debian's Python for other architectures, unpacked into a directory. Nothing is installed or registered."""

import sys
import sysconfig
from pathlib import Path

from totemd_lab.constraints import CONSTRAINTS
from totemd_lab.places import Machine, run
from totemd_lab.released import ROOT

EMULATORS = {"arm64": "qemu-aarch64", "armhf": "qemu-arm", "ppc64el": "qemu-ppc64le"}
FETCH_TIMEOUT_S = 200

_WRAPPER = """\
#!/bin/sh
export PYTHONHOME={root}/usr PYTHONPATH={path} PYTHONPYCACHEPREFIX={root}/bytecode PYTHONDONTWRITEBYTECODE=
export OPENSSL_MODULES="$(echo {root}/usr/lib/*/ossl-modules)"
{launcher} {root}/usr/bin/python3 "$@"
"""


class ForeignPython:
    """The program `python` runs the work tree's totemd. Libraries in plain Python come from the tests' environment."""

    def __init__(self, architecture: str, root: Path) -> None:
        self.root = root
        self.python = str(root / "python")
        self._wheels = root / "wheels"
        self._unpack(f"python-{architecture}")
        if architecture == "i386":
            # The x86-64 kernel runs it directly.
            libraries = f"{root}/lib/i386-linux-gnu:{root}/usr/lib/i386-linux-gnu"
            launcher = f'exec {root}/lib/i386-linux-gnu/ld-linux.so.2 --library-path {libraries} --argv0 "$0"'
        else:
            self._unpack("qemu-user")
            emulator = root / "usr/bin" / EMULATORS[architecture]
            launcher = f'LD_LIBRARY_PATH={root}/usr/lib/x86_64-linux-gnu exec {emulator} -L {root} -0 "$0"'
        path = [ROOT / "src", self._wheels, root / "usr/lib/python3/dist-packages", sysconfig.get_path("purelib")]
        Path(self.python).write_text(_WRAPPER.format(root=root, path=":".join(map(str, path)), launcher=launcher))
        Path(self.python).chmod(0o755)

    def _unpack(self, packages: str) -> None:
        run(Machine(), [str(ROOT / "tests/lab/fetch-debs"), packages], timeout_s=FETCH_TIMEOUT_S)
        for package in (ROOT / "build/debs" / packages).iterdir():
            run(Machine(), ["dpkg-deb", "--extract", str(package), str(self.root)])
        # An absolute link would lead to this machine's files.
        for link in filter(Path.is_symlink, list(self.root.rglob("*"))):
            target = link.readlink()
            if target.is_absolute() and not target.is_relative_to(self.root):
                link.unlink()
                link.symlink_to(self.root / target.relative_to("/"))
        # From Debian 13 on, packages have these directories only in /usr.
        for name in ("lib", "lib64"):
            if not (self.root / name).exists() and (self.root / "usr" / name).exists():
                (self.root / name).symlink_to(f"usr/{name}")

    def output(self, program: str) -> str:
        """Run the text of a program."""
        return run(Machine(), [self.python, "-c", program], timeout_s=60).stdout

    def add_wheels(self, machine: str) -> None:
        """Use the libraries with machine code that an installation would get, instead of Debian's older ones."""
        version = (self.root / "usr/bin/python3").resolve().name.removeprefix("python")
        command = [sys.executable, "-m", "pip", "install", f"--target={self._wheels}", f"--constraint={CONSTRAINTS}"]
        command += [f"--platform={tag}_{machine}" for tag in ("manylinux2014", "manylinux_2_28", "manylinux_2_34")]
        command += [f"--python-version={version}", "--only-binary=:all:", "--no-compile", "cryptography", "msgpack"]
        run(Machine(), command, timeout_s=FETCH_TIMEOUT_S)
