"""Which ports of a service the firewall's reports are compared with."""

from types import SimpleNamespace

import pytest

from totemd.client.errors import Refused
from totemd.errors import OperatorError
from totemd.firewall.endpoints import cut_off, endpoints
from totemd.firewall.status import Opening, Report
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.reports import Exposure, Fitness, Listener, Mirror

ANYWHERE = ("0.0.0.0", "255.255.255.255")
OPENINGS = (
    Opening((80, 80), (0, 0), ANYWHERE),
    Opening((81, 81), (0, 0), ("192.0.2.9", "192.0.2.9")),
    Opening((8081, 8081), (90, 90), ANYWHERE),
)


@pytest.mark.parametrize(
    ("listeners", "check", "container", "closed"),
    [
        ([("0.0.0.0", 80), ("0.0.0.0", 9100)], "", "", None),
        ([("::", 80)], "", "", None),
        ([("127.0.0.1", 25), ("nonsense", 25)], "", "", None),
        ([("0.0.0.0", 81), ("::", 82)], "", "", ("input", (81, 82))),
        ([("0.0.0.0", 80)], "https://192.0.2.10/", "", ("input", (443,))),
        ([("0.0.0.0", 80)], "https://localhost/", "", None),
        ([("0.0.0.0", 8081)], "http://192.0.2.10:8081/", "--publish=8081:90", None),
        ([], "", "--publish=192.0.2.10:8080-8081:89-90/tcp", None),
        ([], "", '\ufeff--publish="192.0.2.10:80:90" # web\r\n', ("forward", (80,))),
        ([], "", "# --publish=1:1\n--publish=53:53/udp\n--publish=127.0.0.1:2:2\n--publish=10.0.0.1::3", None),
        ([("0.0.0.0", 8081)], "", "--network=host\n--publish=8081:90", ("input", (8081,))),
        ([("0.0.0.0", 8081)], "", None, None),
    ],
)
def test_a_service_is_cut_off_if_its_checked_port_or_all_ports_are_closed(listeners, check, container, closed):
    def get(path):
        if container is None or path != "/guests/app.podman":
            raise Refused("not_found", path)
        return SimpleNamespace(data=container.encode())

    snapshot = SimpleNamespace(
        definitions={"app": Definition(Resources(("ha-podman@app.service",), ("192.0.2.10/24",), check=check))},
        owners={"app": SimpleNamespace(state="running", owner=SimpleNamespace(instance="a", nodeid=1))},
        fitness={1: {"app": Fitness("app", exposure=Exposure(tuple(Listener(*each) for each in listeners)))}},
    )

    def found(report):
        shared = SimpleNamespace(is_enabled=True, version=7, report=lambda _: report)
        results = cut_off(SimpleNamespace(get=get), shared, [SimpleNamespace(nodeid=1, state="member")], snapshot)
        return [(one.hook, one.ports) for one in results]

    assert found(Report(7, "", True, OPENINGS)) == ([closed] if closed else [])
    assert found(Report(7, "", True)) == found(Report(6, "", True, OPENINGS)) == []


@pytest.mark.parametrize(("ports", "closed"), [((7788, 7788), [("r0", (7788,))]), ((7788, 80), []), ((), [])])
def test_a_mirror_is_cut_off_if_both_its_ends_are_closed(ports, closed):
    ends = tuple(Listener(f"192.0.2.{host}", port) for host, port in enumerate(ports, 1))
    fitness = Fitness("data", exposure=Exposure(mirrors=(Mirror("r0", "ling", ends),)))
    snapshot = SimpleNamespace(definitions={"data": None}, owners={}, fitness={1: {"data": fitness}})
    shared = SimpleNamespace(is_enabled=True, version=7, report=lambda _: Report(7, "", True, OPENINGS))
    files = SimpleNamespace(get=lambda _: SimpleNamespace(data=b""))
    results = cut_off(files, shared, [SimpleNamespace(nodeid=1, state="member")], snapshot)
    assert [(cut.resource, cut.ports) for cut in results] == closed


def test_a_definition_that_is_not_utf_8_is_named_but_does_not_break_the_health_check():
    def get(path):
        if path != "/guests/app.podman":
            raise Refused("not_found", path)
        return SimpleNamespace(data=b"--publish=80:90 # caf\xe9")

    snapshot = SimpleNamespace(
        definitions={
            "app": Definition(Resources(("ha-podman@app.service",))),
            "web": Definition(Resources(("web.service",), ("192.0.2.10/24",), check="https://192.0.2.10/")),
        },
        owners=dict.fromkeys(
            ("app", "web"), SimpleNamespace(state="running", owner=SimpleNamespace(instance="a", nodeid=1))
        ),
        fitness={},
    )
    files = SimpleNamespace(get=get)
    nodes = [SimpleNamespace(nodeid=1, state="member")]
    with pytest.raises(OperatorError, match=r"app\.podman is not UTF-8"):
        list(endpoints(files, nodes, snapshot))
    shared = SimpleNamespace(is_enabled=True, version=7, report=lambda _: Report(7, "", True, OPENINGS))
    assert [one.service for one in cut_off(files, shared, nodes, snapshot)] == ["web"]
