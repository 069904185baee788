"""The source has the documented layers and no import cycles, and one module owns the start of trio."""

import re
import tomllib
from graphlib import TopologicalSorter
from importlib import import_module
from inspect import ismodule
from pathlib import Path
from pkgutil import iter_modules

import grimp
import pytest

SOURCE = Path(__file__).parents[1] / "src" / "totemd"
MODULES = [file for file in SOURCE.rglob("*.py") if file.name != "__init__.py"]


def enforced_layers(package):
    contracts = tomllib.loads((SOURCE.parents[1] / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (layers,) = (contract["layers"] for contract in contracts if contract.get("containers") == [package])
    return layers


def test_each_part_of_ha_also_has_a_layer_among_the_other_packages():
    parts = (re.findall(r"\bha\.(\w+)", layer) for layer in enforced_layers("totemd"))
    assert [" | ".join(names) for names in parts if names] == enforced_layers("totemd.ha")


def test_the_manual_shows_the_layers_that_the_linter_enforces():
    root = SOURCE.parents[1]
    shown = (root / "docs/architecture.md").read_text().partition("## Layers")[2].split("```")[1]
    assert [layer.strip().replace(",", " |") for layer in shown.split(">")] == enforced_layers("totemd")


def test_every_process_starts_trio_through_run_trio():
    callers = [file for file in MODULES if re.search(r" trio\.run\(", file.read_text())]
    assert callers == [SOURCE / "host" / "loop.py"]


@pytest.fixture(scope="module")
def graph():
    return grimp.build_graph("totemd", "simulator", cache_dir=None)


@pytest.mark.parametrize("package", ["totemd.client", "totemd.files", "totemd.ipc", "totemd.node", "simulator"])
def test_a_package_has_no_import_cycle(graph, package):
    modules = graph.find_descendants(package)
    imports = {module: graph.find_modules_directly_imported_by(module) & modules for module in modules}
    # Sorting raises CycleError, with the modules of the cycle.
    assert set(TopologicalSorter(imports).static_order()) == modules


def test_no_name_in_a_package_hides_one_of_its_modules():
    """With lazy imports, the name would stand for the module if that was imported first."""
    for file in SOURCE.rglob("__init__.py"):
        package = import_module(".".join(file.parent.relative_to(SOURCE.parent).parts))
        for module in iter_modules(package.__path__):
            assert ismodule(vars(package).get(module.name, package)), f"{package.__name__}.{module.name}"
