"""The model of the quorum lease has no overlap, and has one as soon as any of its rules is removed."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from totemd_lab.requirements import refuse

MODEL = Path(__file__).parents[2] / "protocol" / "lease.pml"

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


def search(folder, definitions, optimization):
    """Build the verifier in `folder`, and return its report."""
    for tool in ("spin", "gcc"):
        if shutil.which(tool) is None:
            refuse(f"needs {tool}")
    shutil.copy(MODEL, folder)
    for command in (
        ["spin", *(f"-D{definition}" for definition in definitions), "-a", MODEL.name],
        ["gcc", optimization, "-w", "-DSAFETY", "-DNOREDUCE", "-DMEMLIM=1024", "-o", "pan", "pan.c"],
        ["./pan", "-m10000", "-w22", "-n"],
    ):
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False, timeout=600)
        assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_lease_model_has_no_overlap(tmp_path):
    report = search(tmp_path, [], "-O1")
    assert "errors: 0" in report
    assert "Search not completed" not in report
    assert "max search depth too small" not in report
    assert int(re.search(r"(\d+) states, stored", report)[1]) > 100_000


@pytest.mark.parametrize("rule", RULES)
def test_the_lease_model_overlaps_without_a_rule(rule, tmp_path):
    assert "assertion violated" in search(tmp_path, [rule, *RULES[rule].split()], "-O0")


def test_every_switch_is_tested():
    assert set(re.findall(r"(?:#ifn?def |defined\()(NO_\w+)", MODEL.read_text())) == set(RULES)
