"""Makes the binaries in a release independent of the host that builds it. Usage: carry_libraries.py TREE.

The Python that runs this script is the one that carry_python.py has copied into TREE. Afterwards TREE/lib has all
shared libraries except the C library's, and no file names the directories that they came from.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterable
from pathlib import Path
from typing import Final

OF_EVERY_HOST: Final = re.compile(r"(ld[\w.-]*|lib(c|c\.musl-\w+|m|dl|pthread|rt|util|resolv|gcc_s))\.so[.\d]*")
"""These belong to the host's loader and name service, and stay compatible from one release to the next."""


class CannotCarry(Exception):
    """Says what is missing, and how to get it."""


def libraries_of(binary: Path) -> dict[str, Path | None]:
    """Return where the loader finds each library that a release must carry for `binary`, directly or not."""
    # totemd's units have no such variable.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LD_")}
    listing = subprocess.run(["ldd", binary], env=environment, capture_output=True, text=True, check=False).stdout
    found = re.findall(r"^\s*(\S+) => (?:(/.*) \(0x)?", listing, re.MULTILINE)
    return {name: Path(path).resolve() if path else None for name, path in found if not OF_EVERY_HOST.fullmatch(name)}


def lacks_libraries(binary: Path, tree: Path) -> bool:
    """Return whether `binary` needs a library that it does not find in `tree`."""
    return not all(path and path.is_relative_to(tree) for path in libraries_of(binary).values())


def original_of(binary: Path, tree: Path) -> Path:
    """Return the file that `binary` is a copy of. Its search path may be relative to that place."""
    if binary == tree / "bin/python3":
        return Path(sys.executable)
    if binary.parent.name == "lib-dynload":
        return Path(os.__file__).parent / "lib-dynload" / binary.name
    return binary


def copy_libraries(binaries: Iterable[Path], tree: Path) -> set[Path]:
    """Copy the libraries that the binaries need into tree/lib. Return the originals."""
    originals = set()
    for binary in binaries:
        for name, path in libraries_of(original_of(binary, tree)).items():
            copy = tree / "lib" / name
            if copy.exists() or (path and path.is_relative_to(tree)):
                continue
            if path is None:
                raise CannotCarry(f"{original_of(binary, tree)} needs {name}, which is not installed")
            shutil.copyfile(path, copy)
            originals.add(path)
    return originals


def strip(binaries: Iterable[Path], tree: Path) -> None:
    """Remove symbols and debugging information, if the host has the tool."""
    if not shutil.which("strip"):
        return
    for binary in binaries:
        # GNU strip can break an interpreter that was optimized after linking. Those come without this section.
        if binary != tree / "bin/python3" or b".debug_info" in binary.read_bytes():
            subprocess.run(["strip", "--strip-unneeded", "--remove-section=.comment", binary], check=True)


def forget_directories(files: Iterable[Path], directories: Iterable[Path]) -> None:
    """Replace the directories by /usr in the files, padded with slashes so that nothing moves.

    OpenSSL and the loader would load code from there, and on another host any user may own such a directory.
    """
    foreign = [re.escape(bytes(directory)) for directory in directories if not directory.is_relative_to("/usr")]
    if not foreign:
        return
    # One directory may lie inside another.
    foreign.sort(reverse=True)
    # Only a whole path counts: /root is not meant in /proc/self/root, but it is in -L/root.
    pattern = re.compile(rb"(?<![a-z]{2})(?:%s)(?![\w.-])" % b"|".join(foreign))
    filler = b"/usr".ljust(len(max(foreign, key=len)), b"/")
    for file in files:
        content, count = pattern.subn(lambda found: filler[: len(found[0])], file.read_bytes())
        if count:
            file.write_bytes(content)


def search_in_tree(binary: Path, tree: Path) -> None:
    """Make `binary` load its libraries from tree/lib, or from where it has found them in `tree` so far."""
    if not shutil.which("patchelf"):
        raise CannotCarry(f"{sys.executable} needs the tool patchelf to be copied: install it (apt install patchelf)")
    own = [path.parent for path in libraries_of(binary).values() if path and path.is_relative_to(tree)]
    places = dict.fromkeys(f"$ORIGIN/{os.path.relpath(place, binary.parent)}" for place in (tree / "lib", *own))
    # Unlike DT_RUNPATH, DT_RPATH takes precedence over the caller's LD_LIBRARY_PATH.
    subprocess.run(["patchelf", "--force-rpath", "--set-rpath", ":".join(places), binary], check=True)


def carry_libraries(tree: Path) -> None:
    """Raise CannotCarry if a library or a tool is missing."""
    modules = [tree / "bin/python3", *tree.rglob("*.so")]
    originals = copy_libraries(modules, tree)
    libraries = list(tree.glob("lib/*.so*"))
    binaries = [*libraries, *modules]
    strip(binaries, tree)
    # Python was built for this directory. It may have been moved since, or be reached through a link.
    configured = Path(sysconfig.get_config_var("BINDIR")).parent
    prefixes = {Path(sys.base_prefix), configured, *(library.parents[1] for library in originals)}
    prefixes -= {Path("/"), Path("/lib")}
    forget_directories([*binaries, *tree.glob("lib/python3*/_sysconfig*")], prefixes)
    for binary in binaries:
        if lacks_libraries(binary, tree):
            search_in_tree(binary, tree)
    assert not any(lacks_libraries(binary, tree) for binary in binaries)


if __name__ == "__main__":
    try:
        carry_libraries(Path(sys.argv[1]).resolve())
    except CannotCarry as error:
        sys.exit(f"totemd: {error}")
