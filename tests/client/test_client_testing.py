"""`totemd.testing`, and the manual's programs that use it."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from totemd.client import blocking, open_files
from totemd.daemon.net.host_prober import UNUSED_PORT_OFFSET
from totemd.testing import Cluster, ClusterError, relay
from totemd_lab.network.reservations import reserve_port
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

DOCS = Path(__file__).parents[2] / "docs"


def processes_in(directory):
    return [one for one in psutil.process_iter(["cmdline"]) if str(directory) in " ".join(one.info["cmdline"] or ())]


def ring_sizes(cluster, nodes=None):
    cluster.wait()
    sizes = []
    for node in nodes or cluster.nodes:
        with blocking.connect(node.socket) as client:
            sizes.append(len(client.status().members))
    return sizes


@pytest.mark.slow
def test_partitions_heal_and_files_survive_a_crash():
    with Cluster() as cluster:
        first, second, third = cluster.nodes
        with pytest.raises(ValueError, match="listed twice"):
            cluster.partition([first], [first])
        cluster.partition([first])
        assert ring_sizes(cluster) == [1, 2, 2]
        cluster.heal()
        cluster.wait()
        cluster.partition([first])
        cluster.wait()
        cluster.heal()
        # Without readmission, the quarantine after a second cut lasts 22 s.
        cluster.wait(20)
        with open_files(third.files_socket) as files:
            files.put("/a", b"kept")
        cluster.partition([first], [second])
        assert ring_sizes(cluster) == [1, 1, 1]
        second.kill()
        second.start()
        third.restart()
        cluster.heal()
        assert ring_sizes(cluster) == [3, 3, 3]
        with open_files(first.files_socket) as files:
            assert files.get("/a").data == b"kept"
        first.pause()
    assert not cluster.directory.exists()
    assert not processes_in(cluster.directory)
    with pytest.raises(ClusterError, match="not running"):
        cluster.heal()


@pytest.mark.slow
def test_a_managed_cluster_replicates_its_configuration():
    with Cluster(managed=True) as cluster:
        first, _, third = cluster.nodes
        third.stop()
        assert ring_sizes(cluster, [first]) == [2]
        with blocking.connect(first.socket) as client:
            assert client.config_propose(client.config_show().text.replace("silence: 1000", "silence: 2000")).accepted
        third.start()
        assert ring_sizes(cluster) == [3, 3, 3]
        with blocking.connect(third.socket) as client:
            assert "silence: 2000" in client.config_show().text
        with pytest.raises(ClusterError, match="cannot be partitioned"):
            cluster.partition([first])


def is_writable(cluster, node):
    cluster.wait()
    with open_files(node.files_socket) as files:
        return files.status()["writable"]


@pytest.mark.slow
def test_a_witness_lets_the_current_node_write_alone():
    with pytest.raises(ValueError, match="has 2 nodes"):
        Cluster(3, witness=True)
    with Cluster(2, witness=True) as cluster:
        first, second = cluster.nodes
        for fail, recover in (first.pause, first.resume), (first.store.kill, first.store.start):
            fail()
            assert is_writable(cluster, second)
            recover()
            assert is_writable(cluster, first)
        second.kill()
        assert is_writable(cluster, first)
        cluster.witness.kill()
        assert is_writable(cluster, first)
        cluster.witness.start()
        first.kill()
        second.start()
        assert not is_writable(cluster, second)
        first.start()
        assert is_writable(cluster, second)
        cluster.witness.kill()
        second.kill()
        assert not is_writable(cluster, first)
        cluster.witness.start()
        assert is_writable(cluster, first)
    assert not processes_in(cluster.directory)


def test_a_failed_start_shows_the_log_and_leaves_nothing():
    cluster = Cluster(1, configuration="nonsense {\n")
    with pytest.raises(ClusterError, match=r"(?s)totemd on node1 exited.*corosync\.conf"), cluster:
        pass
    assert not cluster.directory.exists()
    assert not processes_in(cluster.directory)


@pytest.mark.slow
def test_a_killed_test_leaves_nothing(tmp_path):
    script = """
import os, totemd.testing
with totemd.testing.Cluster(1) as cluster:
    cluster.nodes[0].store.pause()
    print(cluster.directory, end="", flush=True)
    os.kill(os.getpid(), 9)
"""
    too_long_for_sockets = tmp_path / ("x" * 100)
    too_long_for_sockets.mkdir()
    directory = Path(python("-c", script, TMPDIR=str(too_long_for_sockets)).stdout)
    assert directory.name.startswith("totemd-")
    assert wait_until(lambda: not directory.exists() and not processes_in(directory), 30)


def test_the_relay_hides_the_port_that_daemons_probe():
    assert relay.PROBE_PORT_OFFSET == UNUSED_PORT_OFFSET < relay.PORT_STEP


def python(*arguments, **environment):
    command = [sys.executable, *arguments]
    return subprocess.run(command, env=os.environ | environment, capture_output=True, text=True, timeout=180)


@pytest.mark.slow
@pytest.mark.parametrize(
    "tutorials",
    [pytest.param("present", marks=pytest.mark.debian13), pytest.param("previous", marks=pytest.mark.gate)],
    indirect=True,
)
def test_the_tutorial_programs_print_what_it_shows(tutorials, tmp_path_factory):
    # A short name leaves room for the sockets' paths.
    directory = tmp_path_factory.mktemp("t")
    page = (tutorials / "tutorial-python.md").read_text()
    (configuration,) = re.findall(r"```text\n(totem {[^`]*)```", page)
    (start,) = re.findall(r"```sh\n(export [^`]*)```", page)
    programs = re.findall(r"```python\n([^`]*)```\n\n```text\n([^`]*)```", page)
    assert len(programs) == 5
    if "secauth" not in configuration:
        # The changelog's step for an unencrypted ring of release 0.6.
        configuration = configuration.replace("totem {", "totem {\n    secauth: off")
    (directory / "node.conf").write_text(re.sub(r"mcastport: \d+", f"mcastport: {reserve_port()}", configuration))
    script = ["trap 'kill %1 %2; wait' EXIT", f"PATH={Path(sys.executable).parent}:$PATH", start]
    for number, (program, _) in enumerate(programs):
        (directory / f"{number}.py").write_text(program)
        script.append(f"python {number}.py 2>&1 | tee {number}.out")
    subprocess.run(["timeout", "180", "bash", "-eo", "pipefail", "-c", "\n".join(script)], cwd=directory, check=True)
    for number, (_, output) in enumerate(programs):
        assert (directory / f"{number}.out").read_text() == output


FAILING_TEST = """
@pytest.mark.totemd_cluster(1)
def test_fails(totemd_cluster):
    pytest.fail(f"size {len(totemd_cluster.nodes)}")
"""


@pytest.mark.slow
def test_the_fixture_works_as_documented_and_reports_logs(tmp_path):
    [program] = re.findall(r"```python\n([^`]*)```", (DOCS / "test-clusters.md").read_text())
    (tmp_path / "test_it.py").write_text(program + FAILING_TEST)
    report = python("-m", "pytest", tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1").stdout
    for expected in ("1 failed, 1 passed", "Failed: size 1", "--- totemd on node1"):
        assert expected in report
