"""The first two releases had no tutorials. Their walkthrough and the program of their README still work.

The fixture `tutorials` runs those of all later releases.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from totemd_lab.loopback import LoopbackCluster
from totemd_lab.released import RELEASES, NoHistoryError, extract_source
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.slow, pytest.mark.realtime]


@pytest.fixture(params=RELEASES[:2], ids=lambda commit: commit[:7])
def source(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    try:
        return extract_source(request.param, tmp_path, "README.md", "examples")
    except NoHistoryError as error:
        refuse(str(error))


@pytest.mark.root
def test_the_walkthrough_passes_its_own_checks(source: Path) -> None:
    environment = {**os.environ, "TOTEMD_BIN": str(Path(sys.executable).parent)}
    command = ["bash", str(source / "examples/cluster_story.sh")]
    told = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, check=False)
    assert told.returncode == 0, told.stdout[-4000:] + told.stderr[-4000:]
    assert "The end: as told." in told.stdout


def test_the_program_of_the_readme_receives_its_own_message(
    source: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    (program,) = re.findall(r"```python\n([^`]*)```", (source / "README.md").read_text())
    with LoopbackCluster(tmp_path_factory.mktemp("r")) as lab:
        lab.configure_by_hand(1)
        lab.start()
        lab.wait_formed()
        environment = {**os.environ, "TOTEMD_SOCKET": str(lab.nodes[0].socket)}
        command = [sys.executable, "-u", "-c", program]
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as running:
            assert running.stdout is not None
            try:
                lines = [running.stdout.readline() for _ in range(3)]
            finally:
                running.kill()
    assert lines[0].startswith("Status(")
    assert "hello, everybody" in lines[2]
