"""NTP slows the clock of a node that is cut off, and speeds up the others' [LEASE-11]."""

import pytest

from totemd_lab.named_hosts import read_reports
from totemd_lab.slew import FAST, SLOW, build_slew, slewed

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

UNITS = ("totemd", "totemd-files", "totemd-services")

WATCH_QUORUM = """
import json, time
from totemd.client.blocking import connect
with connect() as client:
    while True:
        asked_at = time.monotonic()
        ring = client.status()
        print(json.dumps([asked_at, time.monotonic(), ring.quorate, len(ring.members)]), flush=True)
        time.sleep(0.05)
"""


def slew(site, name, rate):
    host = site.hosts[name]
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
    (site.hosts[name].out / "watch.py").write_text(WATCH_QUORUM)
    variables = "-E PYTHONPATH=/lab/source/src:/lab/packages -E LD_LIBRARY_PATH=/lab/python/lib"
    output = "-p StandardOutput=append:/lab/out/quorum"
    site.shell(name, f"systemd-run {variables} {output} /lab/python/bin/python3 -BP /lab/out/watch.py")
    site.wait("quorum is watched", lambda: read_reports(site.hosts[name].out / "quorum", 0))
    return lambda: read_reports(site.hosts[name].out / "quorum", 0)


def test_slewed_clocks_cause_no_overlap(make_site):
    site = make_site(3, failure_timeout_s=10)
    for name, rate in (("n3", FAST), ("n2", FAST), ("n1", SLOW)):
        slew(site, name, rate)
        site.shell(name, "totemctl files wait --no-mount")
    site.shell("n2", "totemctl service move app n1")
    site.assert_healthy()
    assert site.owners() == ["n1"]
    alone, majority = watch_quorum(site, "n1"), watch_quorum(site, "n2")

    with site.cut_off("n1"):
        site.wait("the service has moved", lambda: site.owners() in (["n2"], ["n3"]), 60)
        last_claim = max(asked_at for asked_at, _, quorate, _ in alone() if quorate)
        next_claim = min(answered_at for _, answered_at, quorate, size in majority() if quorate and size == 2)
        assert last_claim < next_claim, f"both sides had quorum for {last_claim - next_claim:.2f} s"
        site.assert_safe()
    site.assert_healthy(timeout_s=90)
