"""Keeps the compiled library out of a process that would use almost none of it.

All compiled modules share one library. The import of any of them relocates it and creates the constants of all, which
takes 2 MiB of private memory, and as much again in a forked child that locks its memory.
"""

import os
import sys
from importlib.machinery import SOURCE_SUFFIXES, FileFinder

import totemd
from totemd.cli.annotations import LeanLoader


def prefer_sources() -> None:
    """Import totemd's modules from their Python files from now on. Call this before any compiled one is imported."""
    package = os.path.dirname(totemd.__file__)

    def finder_for(directory: str) -> FileFinder:
        if not f"{directory}/".startswith(f"{package}/"):
            raise ImportError("not a directory of totemd")
        # No fallback to a compiled module: it asks no finder, and would load second copies of those that it imports.
        return FileFinder(directory, (LeanLoader, SOURCE_SUFFIXES))

    sys.path_hooks.insert(0, finder_for)
    sys.path_importer_cache.clear()
