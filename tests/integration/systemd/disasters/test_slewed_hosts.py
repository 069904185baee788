"""NTP slows the clock of a node that is cut off, and speeds up the others' [LEASE-11]."""

import pytest

from totemd_lab import faults
from totemd_lab.judges import clients
from totemd_lab.judges.writes import read_reports
from totemd_lab.slew import FAST, SLOW, build_slew, slewed

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

UNITS = ("totemd", "totemd-files", "totemd-services")


def slew(site, name, rate):
    host = site.node(name)
    build_slew(host.out)
    variables = " ".join(f"{key}={value}" for key, value in slewed("/usr/local/lib/slew.so", rate).items())
    site.shell(name, "install -m 755 /lab/out/slew.so /usr/local/lib/")
    drop_ins = dict.fromkeys(UNITS, f"Environment={variables}")
    # The service ignores the request to stop, and so runs until its deadline.
    drop_ins["app"] = "KillSignal=SIGURG"
    for unit, line in drop_ins.items():
        directory = f"/etc/systemd/system/{unit}.service.d"
        site.shell(name, f"mkdir -p {directory} && cat >{directory}/slew.conf", f"[Service]\n{line}\n")
    site.shell(name, f"systemctl daemon-reload && systemctl restart {' '.join(UNITS)}")


def watch_quorum(site, name):
    output = "-p StandardOutput=append:/lab/out/quorum"
    site.shell(name, f"systemd-run {output} {clients.COMMAND} quorum")
    site.wait("quorum is watched", lambda: read_reports(site.node(name).out / "quorum", 0))
    return lambda: read_reports(site.node(name).out / "quorum", 0)


def test_slewed_clocks_cause_no_overlap(make_site):
    site = make_site(3, failure_timeout_s=10)
    for name, rate in (("n3", FAST), ("n2", FAST), ("n1", SLOW)):
        slew(site, name, rate)
        site.shell(name, "totemctl files wait --no-mount")
    site.shell("n2", "totemctl service move app n1")
    site.assert_healthy()
    assert site.owners() == ["n1"]
    alone, majority = watch_quorum(site, "n1"), watch_quorum(site, "n2")

    with faults.cut_off(site, site.node("n1")):
        site.wait("the service has moved", lambda: site.owners() in (["n2"], ["n3"]), 60)
        last_claim = max(asked_at for _, asked_at, quorate, _ in alone() if quorate)
        next_claim = min(answered_at for answered_at, _, quorate, size in majority() if quorate and size == 2)
        assert last_claim < next_claim, f"both sides had quorum for {last_claim - next_claim:.2f} s"
        site.assert_safe()
    site.assert_healthy(timeout_s=90)
