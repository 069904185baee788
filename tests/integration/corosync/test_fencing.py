"""With pacemaker and diskless sbd, a resource never runs on two nodes. bench/fencing.py has the full matrix."""

from contextlib import closing

import pytest

from totemd_lab.namespaces import LabMaker
from totemd_lab.places import Namespace, run
from totemd_lab.stack.fencing import STONITH_WATCHDOG_TIMEOUT_S, Fault, measure_failover, ring_settings
from totemd_lab.stack.pacemaker import INSTALLED
from totemd_lab.stack.sbd import NO_REBOOT

pytestmark = [
    pytest.mark.root,
    pytest.mark.corosync,
    pytest.mark.slow,
    pytest.mark.skipif(not INSTALLED, reason="needs Debian's pacemaker and pacemaker-cli-utils"),
    pytest.mark.forked,
]


def test_sbd_and_pacemaker_are_given_no_way_to_reboot_this_host() -> None:
    with closing(Namespace(mounts=["/proc"])) as place:
        privileges = run(place, [*NO_REBOOT, "setpriv", "--dump"], check=False).stdout
        assert "sys_admin" in privileges
        assert "sys_boot" not in privileges
        # A plain file on this namespace's tmpfs.
        run(place, ["touch", "/proc/sysrq-trigger"])
        refused = run(place, [*NO_REBOOT, "echo", "started"], check=False)
        assert (refused.returncode, refused.stdout) == (1, "refusing to run: /proc/sysrq-trigger is writable\n")


def test_an_isolated_node_stops_its_resource_before_the_majority_starts_it(make_lab: LabMaker) -> None:
    """The majority acts after the failure timeout, so the isolated node must not wait for its long token timeout."""
    lab = make_lab("TTT", ring_settings(token_ms=10000, silence_ms=1000))
    failover = measure_failover(lab, Fault())
    assert failover.margin_s > 0, failover


def test_the_watchdog_resets_a_node_whose_daemon_crashed_before_the_resource_moves(make_lab: LabMaker) -> None:
    """Nothing is left to stop the resource. The survivors must start their fencing timer no sooner than corosync's."""
    lab = make_lab("TTT", ring_settings(token_ms=None, silence_ms=None))
    failover = measure_failover(lab, Fault(crash=True))
    assert failover.margin_s > 0, failover
    token_and_consensus_s = 2.2 * 3.65
    assert failover.started_s > token_and_consensus_s + STONITH_WATCHDOG_TIMEOUT_S - 1, failover
