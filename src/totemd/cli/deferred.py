"""Lazy loading for standard modules that libraries import, but that our programs seldom use.

ssl and hmac load OpenSSL, which costs 5 MiB of resident memory and 4 % of the startup time.
"""

import sys
from importlib import import_module
from types import ModuleType
from typing import Final

UNUSED_BY_SERVERS: Final = ("bz2", "lzma", "idna")
"""argparse imports shutil, which imports these for archives. trio needs idna only for non-ASCII host names."""


class _Deferred(ModuleType):
    """A placeholder that imports the real module on first attribute access and copies its attributes."""

    def __getattr__(self, name: str) -> object:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
        module = import_module(self.__name__)
        vars(self).update(vars(module))
        return getattr(module, name)


def defer(*names: str) -> None:
    """Make each top-level module named in the arguments load on first use, unless it is already loaded."""
    for name in names:
        if name not in sys.modules:
            sys.modules[name] = _Deferred(name)
