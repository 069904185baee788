"""Lets the system's Python import the totemd of the current release, and none of its other libraries.

The installation copies this file to system-python/__init__.py beside its releases, and links that directory into the
system's site-packages as `totemd`. It thus runs only in programs that import totemd, and replaces itself with the real
package. Its bytecode stays inside the installation.
"""

import mmap
import os
import sys
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import module_from_spec

_HOME = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
# The program keeps this release when an upgrade changes the link.
_LIBRARY = os.path.realpath(f"{_HOME}/current/lib")
_NAMES = os.listdir(_LIBRARY) if os.path.isdir(_LIBRARY) else []
_PACKAGES = [f"{_LIBRARY}/{name}/site-packages" for name in _NAMES if name.startswith("python3")]


class _Fallback:
    """An import hook that supplies what the blocking client needs. It is asked last, so it shadows nothing."""

    def __init__(self, file_of_release: str) -> None:
        # The installers delete no release that a process has mapped.
        with open(file_of_release, "rb") as file:
            self._claim = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # The second is the shared library of the compiled modules.
        return PathFinder.find_spec(name, _PACKAGES) if name in ("msgpack", "totemd__mypyc") else None


_spec = PathFinder.find_spec("totemd", _PACKAGES)
if _spec is None or _spec.loader is None or _spec.origin is None:
    raise ImportError(f"totemd is not in {_LIBRARY}: install it again")
sys.meta_path.append(_Fallback(_spec.origin))
# The import system returns whatever is in sys.modules after this module has run.
sys.modules["totemd"] = module_from_spec(_spec)
_spec.loader.exec_module(sys.modules["totemd"])
