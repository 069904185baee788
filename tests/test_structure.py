"""The source keeps a shape that can be read: small folders, small classes, and no import cycles."""

import ast
import re
from collections import Counter
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

SOURCE = Path(__file__).parents[1] / "src" / "totemd"
MODULES = [file for file in SOURCE.rglob("*.py") if file.name != "__init__.py"]


def attributes_of(cls):
    fields = {node.target.id for node in cls.body if isinstance(node, ast.AnnAssign)}
    stored = [node for node in ast.walk(cls) if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)]
    return fields | {node.attr for node in stored if ast.unparse(node.value) == "self"}


def test_no_folder_has_more_than_25_modules():
    assert [folder for folder, count in Counter(file.parent for file in MODULES).items() if count > 25] == []


def test_no_class_has_more_than_50_attributes():
    classes = [node for file in MODULES for node in ast.parse(file.read_text()).body if isinstance(node, ast.ClassDef)]
    assert [cls.name for cls in classes if len(attributes_of(cls)) > 50] == []


def test_every_process_starts_trio_through_run_trio():
    callers = [file for file in MODULES if re.search(r" trio\.run\(", file.read_text())]
    assert callers == [SOURCE / "host" / "loop.py"]


@pytest.mark.parametrize("package", ["client", "files", "ipc", "node", "sim"])
def test_a_package_has_no_import_cycle(package):
    graph = grimp.build_graph("totemd", cache_dir=None)
    modules = graph.find_descendants(f"totemd.{package}")
    imports = {module: graph.find_modules_directly_imported_by(module) & modules for module in modules}
    # Sorting raises CycleError, with the modules of the cycle.
    assert set(TopologicalSorter(imports).static_order()) == modules
