"""The models of the quorum lease and the witness are safe, and unsafe as soon as any of their rules is removed."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from totemd_lab.requirements import refuse

pytestmark = pytest.mark.slow

MODEL = Path(__file__).parents[2] / "protocol" / "lease.pml"
WITNESS_MODEL = MODEL.with_name("witness.pml")
SWITCH = re.compile(r"(?:#ifn?def |defined\()(NO_\w+)")

# Each switch, with the smallest bounds that show its counterexample.
FEW = "RINGS=1 RESTARTS=0 DELAYS=0"
RULES = {
    "NO_EXPIRY": FEW,
    "NO_TOKEN_PROMISE": FEW,
    "NO_WITHHOLDING": FEW,
    "NO_GRANT_CHECK": FEW,
    "NO_EXCLUSION_CHECK": FEW,
    "NO_DISCOUNT": FEW,
    "NO_PAUSE_PROMISE": FEW,
    "NO_REQUEST_TIME": "RINGS=1 RESTARTS=0",
    "NO_RESTART_WAIT": "RINGS=1 DELAYS=0",
    "NO_STORED_PAUSE": "RINGS=1 DELAYS=0",
    "NO_FORFEIT": "RESTARTS=0 DELAYS=0",
    "NO_RING_IN_RELEASE": "RESTARTS=0",
    "NO_RING_IN_GRANT": "RESTARTS=0",
}


def search(folder, definitions, optimization, model=MODEL):
    """Build the verifier in `folder`, and return its report."""
    for tool in ("spin", "gcc"):
        if shutil.which(tool) is None:
            refuse(f"needs {tool}")
    shutil.copy(model, folder)
    for command in (
        ["spin", *(f"-D{definition}" for definition in definitions), "-a", model.name],
        ["gcc", optimization, "-w", "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=1024", "-o", "pan", "pan.c"],
        ["./pan", "-m10000", "-w22", "-n"],
    ):
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False, timeout=600)
        assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("model", [MODEL, WITNESS_MODEL], ids=lambda model: model.stem)
def test_the_model_is_safe(model, tmp_path):
    report = search(tmp_path, [], "-O1", model)
    assert "errors: 0" in report
    assert "Search not completed" not in report
    assert "max search depth too small" not in report
    assert int(re.search(r"(\d+) states, stored", report)[1]) > 100_000


@pytest.mark.parametrize("rule", RULES)
def test_the_lease_model_overlaps_without_a_rule(rule, tmp_path):
    assert "assertion violated" in search(tmp_path, [rule, *RULES[rule].split()], "-O0")


@pytest.mark.parametrize("rule", SWITCH.findall(WITNESS_MODEL.read_text()))
def test_the_witness_model_is_unsafe_without_a_rule(rule, tmp_path):
    assert "assertion violated" in search(tmp_path, [rule], "-O0", WITNESS_MODEL)


def test_every_switch_is_tested():
    assert set(SWITCH.findall(MODEL.read_text())) == set(RULES)
