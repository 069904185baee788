"""Each file gets a cluster of two emulated servers and a witness. build/FILE.log has all that the servers report."""

import pytest

from totemd_lab.booted import ROOT
from totemd_lab.kernels.cluster import KernelCluster
from totemd_lab.kernels.storage import FAILURE_TIMEOUT_S
from totemd_lab.requirements import require_compiled


@pytest.fixture(scope="module")
def cluster(request):
    require_compiled()
    (ROOT / "build").mkdir(exist_ok=True)
    with KernelCluster(ROOT / f"build/{request.path.stem}.log") as cluster:
        # With the defaults, an idle ring would take a fifth of each server's CPU.
        cluster.create_cluster(["hake", "ling"], FAILURE_TIMEOUT_S, token=8000, merge=1000, seqno_unchanged_const=3)
        cluster.add_witness("tope", "hake")
        yield cluster


@pytest.fixture(autouse=True)
def _heading(cluster, request):
    cluster.timeline.add("all", "lab", request.node.name)
