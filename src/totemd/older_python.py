"""Explains why a module cannot be imported by the distribution's Python, which is older than the one totemd needs.

Only the blocking client works there. pyproject.toml lists its modules.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType


def unavailable(name: str, need: str = "Python 3.15") -> ImportError:
    """Return the error for a module or class that this Python cannot load."""
    return ImportError(
        f"{name} needs {need}, and this Python {sys.version.split()[0]} can use only totemd's blocking client. "
        "Install totemd into a virtual environment of Python 3.15: see 'Python programs' in docs/installation.md"
    )


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        try:
            super().exec_module(module)
        except (SyntaxError, NameError, AttributeError, TypeError, ImportError) as error:
            # The blocking client needs msgpack on any Python.
            if isinstance(error, ImportError) and error.name == "msgpack":
                raise
            raise unavailable(module.__name__) from error


class _Finder:
    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name.startswith("totemd.") else None
        if spec and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


def explain_failed_imports() -> None:
    """From now on, turn what newer syntax, a forward reference or a missing library raises into `unavailable`."""
    sys.meta_path.insert(0, _Finder())
