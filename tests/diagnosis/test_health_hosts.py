"""The health checks of latency, mounts and hosts, on prepared reports."""

from dataclasses import replace
from random import Random

import pytest

from totemd.client.records import (
    ConnectionUsage,
    DiskUsage,
    FileFault,
    Hearing,
    HostFacts,
    HostReport,
    NeighbourFault,
    UnitFacts,
)
from totemd.diagnosis.finding import Outcome, found, passed
from totemd.diagnosis.health.host_checks import MOUNT_UNIT
from totemd.diagnosis.health.model import Measured, ReplicaStatus, StoreReport, StoreStatus, SurveyResults
from totemd.diagnosis.health.registry import concerns, evaluate
from totemd.files.core.survey import Flood, Mount
from totemd.presentation.findings import explanations
from worlds.noting import HistoryWorld
from worlds.warned_services import some

GIB = 2**30
HOST = HostFacts(2, 100.0, GIB, GIB // 2, short_of_cpu=False)


@pytest.fixture(scope="module")
def problems():
    status, nodes = HistoryWorld().seen(1)

    def judge(trips_ms=(1, 1), silent_s=None, age_s=0.0, mounts=(), writes_s=0.0, clients=None, flood=None, **facts):
        hearings = [None, *(Hearing(500, 0, 0, 0, 0, latest_latency_ms=each) for each in trips_ms)]
        members = [replace(each, hearing=hearing) for each, hearing in zip(status.members, hearings, strict=True)]
        survey = SurveyResults(
            (StoreReport(2, disk_write_s=0.0, slow_writes_s=writes_s, mounts=mounts, connections=clients, flood=flood),)
        )
        store = StoreStatus(True, "", "", False, 1, 1, (ReplicaStatus(2, True),), "", survey=survey)
        hosts = (HostReport(2, age_s, silent_s, replace(HOST, **facts)),)
        works = passed("works")
        state = Measured(0.0, replace(status, members=members), nodes, (), works, works, store, works, hosts=hosts)
        return list(dict.fromkeys((each.code, each.nodes) for each in concerns(evaluate(state))))

    return judge


def mount(state, startup="enabled", unit="running"):
    units = (UnitFacts("totemd.service", "enabled", "running"), UnitFacts(MOUNT_UNIT, startup, unit))
    return {"mounts": (Mount("/m", state, True),), "units": units}


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, []),
        ({"trips_ms": (900, 1)}, []),
        ({"writes_s": 2.0}, [("latency", ())]),
        ({"writes_s": 2.0, "flood": Flood(7, "backup", 2**25)}, [("latency.flood", (2,))]),
        ({"writes_s": 2.0, "trips_ms": (20, 400)}, [("latency.network", (3,))]),
        ({"slow_messages_s": 1.5, "trips_ms": (300, 400)}, [("latency.network", (1,))]),
        ({"short_of_cpu": True}, []),
        ({"writes_s": 2.0, "short_of_cpu": True}, [("latency.cpu", (2,))]),
        ({"writes_s": 2.0, "trips_ms": (400, 1), "short_of_cpu": True}, [("latency.cpu", (2,))]),
        ({"writes_s": 2.0, "trips_ms": (400, 1), "short_of_cpu": None}, [("latency.cpu", (2,))]),
        ({"writes_s": 2.0, "trips_ms": (1, 400), "short_of_cpu": True}, [("latency.network", (3,))]),
        ({"silent_s": 0.2, "age_s": 3.0}, []),
        ({"silent_s": 3.0, "age_s": 60.0}, [("unknown.host", (2,))]),
        ({"faults": (FileFault("from_a_later_release", "/x"),)}, [("restart", (2,))]),
        ({"memory_available_bytes": 2**20}, [("host_resources.memory", (2,))]),
        ({"memory_available_bytes": None}, []),
        ({"disks": (DiskUsage("/run", 2**23, 2**22),)}, []),
        ({"disks": (DiskUsage("/", GIB, 2**22),)}, [("host_resources.disk", (2,))]),
        ({"disks": (DiskUsage("/", GIB, GIB, 0),)}, [("host_resources.inodes", (2,))]),
        ({"connections": ConnectionUsage(799, 1000, 7, "leak", 790)}, []),
        ({"connections": ConnectionUsage(800, 1000, 7, "leak", 790)}, [("connections", (2,))]),
        ({"clients": ConnectionUsage(100, 100, 7, "leak", 99, "uid 5")}, [("connections.full", (2,))]),
        ({"shared_memory_error": "full"}, [("host_resources.shared_memory", (2,))]),
        ({"log_error": "cannot open"}, [("host_resources.log", (2,))]),
        ({"refused_client": "agent"}, [("connections.denied", (2,))]),
        ({"neighbours": (NeighbourFault("crossed", 3, "192.0.2.3", "eth1"),)}, []),
        (mount("answers"), []),
        (mount("silent"), [("files_mount", (2,))]),
        (mount("answers", unit="stopped"), [("files_mount", (2,))]),
        (mount("stopped", "disabled", "stopped"), []),
        (mount("silent", unit="frozen"), [("units.frozen", (2,)), ("files_mount", (2,))]),
    ],
)
def test_reports(problems, given, expected):
    assert problems(**given) == expected


FAULTS = {
    "restart": {"faults": (FileFault("from_a_later_release", "/x"),)},
    "host_resources.memory": {"memory_available_bytes": 2**20},
    "host_resources.log": {"log_error": "cannot open"},
    "connections.denied": {"refused_client": "agent"},
    "web_certificate": {"web_certificate_s": -7200.0},
}
HOST_CHECKS = {code.partition(".")[0] for code in FAULTS}


def test_each_host_answers_for_its_own_faults_and_only_while_its_report_is_recent():
    draw = Random(1)
    status, nodes = HistoryWorld().seen(1)
    works = passed("works")
    for _ in range(150):
        hosts, expected, is_complete = [], set(), True
        for nodeid in (1, 2, 3):
            codes = some(draw, FAULTS)
            facts = replace(HOST, **{key: value for code in codes for key, value in FAULTS[code].items()})
            age_s, silent_s = draw.choice([(0.0, None), (7200.0, None), (9.9, 1.0), (10.0, 1.0), (7200.0, 7000.0)])
            hosts.append(HostReport(nodeid, age_s, silent_s, facts))
            if silent_s is None or age_s < 10:
                expected |= {(code, (nodeid,)) for code in codes}
            else:
                is_complete = False
        results = evaluate(Measured(0.0, status, nodes, (), works, works, hosts=tuple(hosts)))
        results = [each for each in results if each.check in HOST_CHECKS]
        assert {(each.code, each.nodes) for each in results if each.failed} == expected
        assert {each.outcome is Outcome.UNKNOWN for each in results if not each.failed} <= {not is_complete}


@pytest.mark.parametrize(
    ("finding", "start"),
    [
        *((found("restart.disabled", (2,), unit=name), name) for name in ("totemd.service", "web", "Web")),
        (found("unknown.check", text="totemd-files is silent"), "Check "),
        (found("files_disk.unwritable", (2,), path="/d"), "totemd-files on"),
        (found("files_disk.slow", (2,), seconds=2.0), "db"),
        (found("symptom", text="corosync.conf is missing"), "corosync.conf"),
        (found("symptom", text="eth0 is down"), "eth0"),
        (found("symptom", text="the link is down"), "The link"),
        (found("disk.daemon", cause=found("interface.down", name="lan")), "lan is"),
        (found("files_space", usage=""), "The shared"),
    ],
)
def test_only_prose_is_capitalized(finding, start):
    assert explanations([finding], {2: "db"})[0].sentence.startswith(start)
