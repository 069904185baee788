"""The network test and the support report."""

import io
import tarfile
import tempfile
from contextlib import contextmanager
from pathlib import Path

from operation_rows import Row


@contextmanager
def host_files(cluster):
    status = cluster.api("GET", "/status").body
    with tempfile.TemporaryDirectory() as directory:
        yield {"config": status["configuration"]["file"], "node": status["nodeid"], "directory": directory}


def network_results(cluster, values, result):
    return [(each["verdict"], each["text"]) for each in result["findings"] if each["check"] == "network"]


def doctor_status(result):
    problems = [each["text"] for each in result["findings"] if each["verdict"] == "PROBLEM"]
    # On a busy machine, this one is true.
    assert all("short of CPU time" in text for text in problems), problems
    return 1 if problems else 0


def shared_parts(cluster, values, result):
    packed = result if isinstance(result, bytes) else Path(result["file"]).read_bytes()
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        names = {Path(name).name for name in archive.getnames()}
    # Only a user of the host gets its log.
    assert ("log.txt" in names) != isinstance(result, bytes)
    return {"why.json", "status.json", "history.json", "corosync.conf"} <= names


ROWS = (
    Row(
        "run_network_test",
        "operator",
        "doctor --seconds 0.1 --config {config} --node {node}",
        "POST /network/test",
        {"seconds": 0.1},
        host_files,
        network_results,
        exit_status=doctor_status,
    ),
    Row(
        "download_report",
        "viewer",
        "report --config {config} --output {directory}/report.tar.gz",
        "GET /report",
        None,
        host_files,
        shared_parts,
    ),
)
