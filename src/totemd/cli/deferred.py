"""Lazy loading for standard modules that libraries import, but that our programs seldom use.

ssl and hmac load OpenSSL, which costs 5 MiB of resident memory and 4 % of the startup time.
Python's own lazy imports do not apply inside `try`, where most of these stand.
"""

import sys
from importlib import import_module
from types import ModuleType
from typing import Final

ARCHIVE_FORMATS: Final = ("bz2", "lzma", "compression.zstd")
"""argparse imports shutil, which imports these."""

UNUSED_BY_SERVERS: Final = (*ARCHIVE_FORMATS, "idna")
"""trio needs idna only for non-ASCII host names."""


class _Deferred(ModuleType):
    """A placeholder that imports the real module on first attribute access and copies its attributes."""

    def __getattr__(self, name: str) -> object:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
        module = import_module(self.__name__)
        vars(self).update(vars(module))
        return getattr(module, name)


def defer(*names: str) -> None:
    """Make each module named in the arguments load on first use, unless it is already loaded."""
    for name in names:
        if name not in sys.modules:
            sys.modules[name] = _Deferred(name)
