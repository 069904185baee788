"""Run the self-checking walkthrough script of a four-host cluster."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

STORY = Path(__file__).parents[3] / "examples" / "cluster_story.sh"


@pytest.mark.root
@pytest.mark.slow
def test_the_walkthrough_runs_as_documented() -> None:
    told = subprocess.run(
        [STORY],
        env={**os.environ, "TOTEMD_BIN": str(Path(sys.executable).parent)},
        capture_output=True,
        text=True,
        timeout=170,
        check=False,
    )
    assert told.returncode == 0, told.stdout[-4000:] + told.stderr[-4000:]
    assert "All checks passed." in told.stdout
