"""Former import paths keep working, and the source does not use them."""

import re
from importlib import import_module
from pathlib import Path

import pytest

from totemd._moved import FORMER_PACKAGES, MOVED_MODULES

SOURCE = Path(__file__).parents[1] / "src" / "totemd"


def test_a_former_path_yields_the_current_module():
    for former, current in MOVED_MODULES.items():
        module = import_module(f"totemd.{former}")
        assert module is import_module(f"totemd.{current}")
        assert module.__spec__.name == f"totemd.{current}"


def test_every_form_of_import_works():
    names = {}
    exec("import totemd.shell.daemon\nfrom totemd.qb import ring\nfrom totemd.files.replica import Replica", names)
    assert names["totemd"].shell.daemon is import_module("totemd.daemon.main")
    assert names["ring"] is import_module("totemd.ipc.libqb.ring")
    assert names["Replica"] is import_module("totemd.files.core.replica").Replica


@pytest.mark.parametrize("name", ["totemd.shell.unknown", "totemd.unknown", "filestore"])
def test_an_unknown_module_is_still_an_error(name):
    with pytest.raises(ModuleNotFoundError):
        import_module(name)


def test_no_former_path_hides_a_current_module():
    for former in (*MOVED_MODULES, *FORMER_PACKAGES):
        path = SOURCE / former.replace(".", "/")
        assert not path.with_suffix(".py").exists(), former
        assert not (path / "__init__.py").exists(), former


def test_the_source_uses_only_current_paths():
    former = {*MOVED_MODULES, *FORMER_PACKAGES}
    for file in SOURCE.rglob("*.py"):
        assert former.isdisjoint(re.findall(r"\btotemd\.([\w.]*\w)", file.read_text())), file
