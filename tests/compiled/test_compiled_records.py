"""Records behave the same in the compiled build and in plain Python."""

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest

from compiling import hot_modules
from probes import record_behaviour
from record_expansion import is_record
from totemd_lab.places import PYTHON
from totemd_lab.requirements import require_compiled

SOURCE = Path(__file__).parents[2] / "src"

pytestmark = [pytest.mark.gate, pytest.mark.slow, pytest.mark.long]


def same_in_both_builds(group, names):
    """Assert that both builds print the same facts about the records, and return these."""
    require_compiled()
    printed = []
    for python in (sys.executable, PYTHON):
        command = [python, "-P", record_behaviour.__file__, group, *names]
        done = subprocess.run(command, env=os.environ | {"PYTHONHASHSEED": "0"}, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        printed.append(done.stdout.splitlines())
    assert [pair for pair in zip(*printed, strict=False) if pair[0] != pair[1]][:5] == []
    assert len(printed[0]) == len(printed[1])
    return printed[0]


def test_public_records():
    names = record_behaviour.public_records()
    assert {"totemd.ids:RingId", "totemd.client.records:Status", "totemd.client.files:FileEntry"} <= set(names)
    facts = same_in_both_builds("public", names)
    must_work = ("no sample", *(f"{tool}: raises" for tool in ("asdict", "astuple", "replace", "deepcopy", "pickle")))
    assert [fact for fact in facts if fact.partition(" ")[2].startswith(must_work)] == []


def test_all_compiled_records():
    names = [
        f"{'.'.join(path.relative_to(SOURCE).with_suffix('').parts).removesuffix('.__init__')}:{one.name}"
        for path in hot_modules(SOURCE / "totemd")
        for one in ast.parse(path.read_text()).body
        if isinstance(one, ast.ClassDef) and is_record(one)
    ]
    facts = same_in_both_builds("internal", names)
    assert len({fact.split()[0] for fact in facts if " deepcopy: (" in fact}) > 0.8 * len(names) > 0
