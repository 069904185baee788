"""Lets a test process act as another user wherever the clone and Python are installed.

That user may be unable to read either of them, and totemd imports many modules late. So the process keeps root as its
saved user id, and uses it only to find and read modules.
"""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from typing import Any


def _as_root(function: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any) -> Any:
        user = os.geteuid()
        os.seteuid(0)
        try:
            return function(*arguments)
        finally:
            os.seteuid(user)

    return call


class _RootFinder:
    """Finds and loads modules as root. Their Python code runs as the other user."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        spec: ModuleSpec | None = _as_root(PathFinder.find_spec)(name, path, target)
        if spec is not None and isinstance(spec.loader, SourceFileLoader | ExtensionFileLoader):
            for method in ("get_code", "create_module"):
                setattr(spec.loader, method, _as_root(getattr(spec.loader, method)))
        return spec


@contextmanager
def acting_as(uid: int) -> Iterator[None]:
    """Run with `uid` as real and effective user and only group, and no effective capabilities. Needs root."""
    finder, groups, gids = _RootFinder(), os.getgroups(), os.getresgid()
    sys.meta_path.insert(sys.meta_path.index(PathFinder), finder)
    os.setgroups([])
    os.setresgid(uid, uid, uid)
    os.setresuid(uid, uid, 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)
        os.setresgid(*gids)
        os.setgroups(groups)
        sys.meta_path.remove(finder)
