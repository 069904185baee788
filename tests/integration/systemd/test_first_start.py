"""OWN-42 with Debian's docker: the first start of a unit that gives no hint of a payload."""

import json
import time
from contextlib import ExitStack

import pytest
from test_payload_confirmation import BOTH, PLACEMENT, WRAPPED, Site

from totemd_lab import faults
from totemd_lab.booted import WORK_TREE
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

UNITS = {
    "plain": "ExecStart=/bin/sleep infinity",
    "brief": "ExecStart=/bin/sleep infinity",
    "route": "Type=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true",
}
# The first run ends the runner's looks, as a power cut right after the container's start would.
WRAPPER = f"""\
import os
if not os.path.exists('/srv/has-run'):
    os.system('touch /srv/has-run; systemctl kill --kill-who=main --signal=STOP totemd-services')
os.system('docker start wrapped || {WRAPPED}')
"""


def record_of(site, service):
    return json.loads(site.shell("tope", f"totemctl files get /totemd-services/owners/{service}"))


def test_a_first_start_is_pinned_briefly_and_a_power_cut_in_it_gives_no_second_copy(request):
    require(request.node)
    with ExitStack() as stack:
        site = Site(stack, WORK_TREE)
        for host in BOTH:
            for name, text in UNITS.items():
                site.node(host).write(f"/etc/systemd/system/{name}.service", f"[Service]\n{text}\n")

        site.ctl(f"service add route --unit route.service {PLACEMENT}")
        site.ctl("service move route ling")
        site.ctl(f"service add plain --unit plain.service {PLACEMENT}")
        site.ctl("service move plain ling")
        assert not record_of(site, "plain").get("pinned_by")
        site.ctl(f"service add brief --unit brief.service {PLACEMENT}")
        site.ctl("service stop brief")
        assert not record_of(site, "brief").get("pinned_by")
        assert "unguarded" not in site.status()

        hake = site.node("hake")
        hake.write("/srv/wrapper.py", WRAPPER)
        # No reset may come before the power cut.
        site.ctl("service add wrapped --unit wrapped.service --allow hake,ling --prefer hake --no-wait")
        site.wait_until_on("hake", ["wrapped"])
        site.shell("hake", "until docker ps | grep -q wrapped; do sleep 0.1; done")
        hake.flush()
        assert not record_of(site, "wrapped").get("payloads")
        with faults.powered_off(site, hake):
            time.sleep(20)
            assert site.hosts_of("wrapped") == []
            assert "service takeover" in site.status("wrapped")
        site.wait("the warning has the setting", lambda: "--payload docker:wrapped" in site.status("wrapped"), 120)
        site.wait("it runs", lambda: record_of(site, "wrapped")["state"] == "running", 60)
        time.sleep(7)
        assert record_of(site, "wrapped")["pinned_by"] == ["wrapped.service"]
        assert site.hosts_of("wrapped") == ["hake"]
