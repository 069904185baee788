"""A real libquorum client of a stopping node reads that quorum is lost before the others have it alone ([LEASE-12])."""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from totemd_lab import faults
from totemd_lab.configuration import RingSettings
from totemd_lab.loads import compile_client
from totemd_lab.places import Process
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.slow, pytest.mark.forked]

WATCHER = Path(__file__).parents[2] / "bench" / "watch_quorum.c"


def views(log):
    """Return the time, the verdict and the members of each event that a watcher has printed."""
    lines = [[int(word) for word in line.split()] for line in log.read_text().split("\n")[:-1]]
    return [(at, bool(quorate), members) for at, _, _, quorate, *members in lines]


@pytest.mark.parametrize(("way", "channel"), [("signal", "shm"), ("shutdown", "socket"), ("removal", "shm")])
def test_libquorum_hears_of_the_stop_first(make_lab, tmp_path, way, channel):
    program = compile_client(WATCHER, tmp_path, "-lquorum")
    lab = make_lab("TTT", RingSettings(system={"qb_ipc_type": channel}), managed=way == "removal")
    lab.start()
    lab.wait_formed(quorate=True)
    staying, _, stopping = lab.nodes
    stays, stops = tmp_path / "stays", tmp_path / "stops"
    with ExitStack() as stack:
        for node, log in ((staying, stays), (stopping, stops)):
            stack.enter_context(closing(Process(node.place, [str(program), "/dev/null", "10000"], log)))
        assert wait_until(lambda: views(stays) and views(stops), 10)
        if way == "removal":
            stopping.ctl("cluster", "leave")
        else:
            with faults.multicast_lost(stopping, percent=50):
                stopping.stop() if way == "signal" else stopping.ctl("node", "shutdown")
        assert wait_until(lambda: views(stays)[-1][1:] == (True, [1, 2]), 20)
    assert not views(stops)[-1][1]
    assert views(stops)[-1][0] < min(at for at, quorate, members in views(stays) if quorate and 3 not in members)
