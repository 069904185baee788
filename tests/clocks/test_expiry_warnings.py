"""Health and metrics announce the end of certificates, of the authority and of API tokens."""

from dataclasses import replace

import pytest

from fake_daemon import STATUS
from totemd.client.records import HostFacts, HostReport, decode_status
from totemd.diagnosis.finding import Outcome, passed
from totemd.diagnosis.health.metrics import metrics_text
from totemd.diagnosis.health.model import Measured, Validity
from totemd.diagnosis.health.registry import evaluate
from totemd_lab.slew import DAY_S


def measured(**facts):
    host = HostFacts(cpus=1, cpu_percent=0.0, memory_bytes=2**34, memory_available_bytes=2**33, **facts)
    hosts = tuple(HostReport(nodeid=nodeid, age_s=0.0, silent_s=None, host=host) for nodeid in (1, 2))
    return Measured(0.0, decode_status(STATUS), (), (), passed("works"), passed("works"), hosts=hosts)


def failures(state, check):
    return [result.sentence for result in evaluate(state) if result.check == check and result.failed]


def gauge(state, name):
    lines = metrics_text(state, ()).decode().splitlines()
    return {float(line.split()[-1]) for line in lines if line.startswith(f"totemd_{name}_expiry_seconds")}


@pytest.mark.parametrize(("left", "lifetime", "warns"), [(15, 90, False), (13, 90, True), (2, 6, False), (1, 6, True)])
def test_a_certificate_warns_once_its_renewal_is_overdue(left, lifetime, warns):
    state = measured(web_certificate_s=left * DAY_S, web_certificate_lifetime_s=lifetime * DAY_S)
    assert bool(failures(state, "web_certificate")) == warns
    assert gauge(state, "web_certificate") == {left * DAY_S}


@pytest.mark.parametrize(
    ("begin", "end", "problems"),
    [(-9, 91, []), (-9, 88.5, ["expires within 89 days"]), (-9, -1, ["has expired"]), (1, 999, ["is not valid yet"])],
)
def test_the_authority_must_be_valid_for_some_time(begin, end, problems):
    state = replace(measured(), authority=Validity(begin * DAY_S, end * DAY_S))
    assert failures(state, "web_authority") == [f"the certificate authority of the web UI {text}" for text in problems]
    assert gauge(state, "web_authority") == {end * DAY_S}


def test_an_unreadable_authority_is_not_ok():
    results = evaluate(replace(measured(), authority_error="damaged"))
    assert [result.outcome for result in results if result.check == "web_authority"] == [Outcome.UNKNOWN]


@pytest.mark.parametrize(("days", "count"), [(8, 0), (6, 1)])
def test_a_token_warns_once_for_the_whole_cluster(days, count):
    state = measured(api_token_s=days * DAY_S)
    assert len(failures(state, "api_tokens")) == count
    assert gauge(state, "api_token") == {days * DAY_S}
