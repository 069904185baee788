"""The status on another node says that a runner cannot write its report."""

import json

import pytest

from totemd.client import open_files
from totemd.files.core.tree import Limits
from totemd.ha.core.placing.eligibility import CANNOT_REPORT
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long]


def test_the_status_names_a_refused_report(site):
    def problems():
        return {node["problem"] for node in site.services()["web"]["nodes"]}

    site.changes("service add web --unit nginx --prefer hake --grace 60")
    with open_files(site.tope.store.socket) as files:
        files.set_limits(file_bytes=10)
        try:
            site.ling.halt()
            site.ling.boot()
            retry_until("the status says so", lambda: CANNOT_REPORT in problems())
            checks = json.loads(site.ctl("health --json", None).out)["checks"]
            assert [one["id"] for one in checks if CANNOT_REPORT in json.dumps(one)] == ["service_failover"]
        finally:
            files.set_limits(file_bytes=Limits().file_bytes)
    retry_until("all are ready", lambda: problems() == {""})
