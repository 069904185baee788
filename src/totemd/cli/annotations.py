"""Frees the annotations of functions in a process that runs for months.

Python keeps a second function with every annotated one, to evaluate its annotations on demand. These would take an
eighth of a server's memory. They are freed after each import, so that the next one reuses the space.
The annotations of classes stay, because records and decoders read them.
"""

import sys
from collections.abc import Iterable
from importlib import machinery
from types import FunctionType, ModuleType
from typing import Final

INSPECTED: Final = ("totemd.admin.", "totemd.client.", "totemd.web.")
"""The packages that derive methods and routes from the annotations of top-level functions."""


class LeanLoader(machinery.SourceFileLoader):
    """Loads a module's source or bytecode, and then frees its annotations."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _free_module(module)


def free_annotations() -> None:
    """Free the annotations of the modules that are loaded, and of all that follow."""
    finder_for = machinery.FileFinder.path_hook(
        (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
        (LeanLoader, machinery.SOURCE_SUFFIXES),
        (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
    )
    sys.path_hooks.insert(0, finder_for)
    sys.path_importer_cache.clear()
    for name, module in list(sys.modules.items()):
        if name.startswith("totemd."):
            _free_module(module)


def _free_module(module: ModuleType) -> None:
    # Unlike `getattr`, neither `vars` nor `type` resolves a lazy import.
    namespace, name = vars(module), module.__name__
    namespace.pop("__annotate__", None)
    namespace.pop("__conditional_annotations__", None)
    members = list(namespace.values())
    if not name.startswith(INSPECTED):
        _free_functions(one for one in members if type(one) is FunctionType and one.__module__ == name)
    for one in members:
        if issubclass(type(one), type) and one.__module__ == name:
            _free_functions(vars(one).values())


def _free_functions(members: Iterable[object]) -> None:
    for member in members:
        if type(member) is FunctionType:
            member.__annotate__ = None
        elif type(member) is property:
            _free_functions((member.fget, member.fset))
        elif type(member) is classmethod or type(member) is staticmethod:
            _free_functions((member.__func__,))
