"""Lets the system's Python import the totemd of a private virtual environment, and none of its other libraries.

The installation copies this file to system-python/__init__.py in that environment, and links that directory into the
system's site-packages as `totemd`. It thus runs only in programs that import totemd, and replaces itself with the real
package. Its bytecode stays inside the environment.
"""

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import module_from_spec

_ENVIRONMENT = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
_PACKAGES = f"{_ENVIRONMENT}/lib/python{sys.version_info.major}.{sys.version_info.minor}/site-packages"


class _Fallback:
    """An import hook that supplies what the blocking client needs. It is asked last, so it shadows nothing."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # The second is the shared library of the compiled modules.
        return PathFinder.find_spec(name, [_PACKAGES]) if name in ("msgpack", "totemd__mypyc") else None


_spec = PathFinder.find_spec("totemd", [_PACKAGES])
if _spec is None or _spec.loader is None:
    raise ImportError(f"totemd is not in {_PACKAGES}: it was installed for another version of Python; install it again")
sys.meta_path.append(_Fallback())
# The import system returns whatever is in sys.modules after this module has run.
sys.modules["totemd"] = module_from_spec(_spec)
_spec.loader.exec_module(sys.modules["totemd"])
