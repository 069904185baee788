"""Alert rules and dashboard queries match the exported metrics: promtool runs both on data from simulated nodes."""

import json
import re
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from totemd.client import prometheus
from totemd.client.metrics import decode_metrics
from totemd.client.records import decode_nodes, decode_status
from totemd.diagnosis.finding import passed
from totemd.diagnosis.health.metrics import metrics_text
from totemd.diagnosis.health.model import Measured, StoreLimits, StoreReport, StoreStatus, SurveyResults
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.status import Overview, ServiceStatus
from totemd_lab.requirements import refuse
from worlds.node_world import World, lose

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long]

MONITORING = Path(__file__).parents[2] / "packaging" / "monitoring"
RULES = MONITORING / "totemd.rules.yml"
DASHBOARD = MONITORING / "totemd.dashboard.json"
SCENE_MINUTES = 20


@pytest.fixture(autouse=True)
def _needs():
    if shutil.which("promtool") is None:
        refuse("needs promtool (package prometheus)")


def promtool(*arguments, **given):
    return subprocess.run(["promtool", *map(str, arguments)], capture_output=True, check=False, timeout=60, **given)


def told(world, nodeid):
    """Return the metrics text that the node's host exports."""
    life = world.lives[nodeid]
    if not life.alive:
        return prometheus.text(None)
    node = life.node
    status, metrics = decode_status(node.status()), decode_metrics({"metrics": node.metrics()})
    status = replace(status, vitals=replace(status.vitals, quorum_device="voting"))
    # Once a node is missing, the disk of node 1 is slow too.
    survey = SurveyResults((StoreReport(1, None, 1, False, "", 3.0 - len(status.members), 2**30),))
    store = StoreStatus(True, "", "", False, 1, 1, (), "", limits=StoreLimits(9, 9), survey=survey)
    nodes, works = decode_nodes({"nodes": node.nodes()}), passed("")
    state = {3: "running", 2: "lost", 1: "unknown"}[len(status.members)]
    services = Overview((ServiceStatus("web", state, "", 3, "", 7, "", Definition(Resources()), ()),), False, (), {})
    return metrics_text(Measured(0.0, status, nodes, (), works, works, store, works, services), metrics)


def scene(world):
    """Return the samples of all nodes by Prometheus series name."""
    found = {}
    for nodeid in (1, 2, 3):
        for family in text_string_to_metric_families(told(world, nodeid).decode()):
            for sample in family.samples:
                labels = {**sample.labels, "job": "node", "instance": f"host{nodeid}"}
                written = ",".join(f"{name}={json.dumps(value)}" for name, value in labels.items())
                found[f"{sample.name}{{{written}}}"] = sample.value
    return found


@pytest.fixture(scope="module")
def scenes():
    """Samples of four states: three nodes, packet loss on one, two nodes, and one node without quorum."""
    world, found = World(3), []
    for nodeid in (1, 2, 3):
        world.start(nodeid)
    for happens in (None, lambda: lose(world, 3, 0.3), lambda: world.crash(3), lambda: world.crash(2)):
        if happens:
            happens()
        world.run(60)
        node = world.lives[1].node
        node.receive_datagrams([(b"no packet", node.configuration.nodes[1].address)], world.now)
        found.append(scene(world))
    return found


def over_time(scenes):
    """Convert the scenes to promtool input series, each scene lasting SCENE_MINUTES."""
    for series in sorted(set().union(*scenes)):
        values = []
        for each in scenes:
            # Mark a missing series as stale immediately, as Prometheus does.
            values += [each.get(series, "stale")] * SCENE_MINUTES
        yield {"series": series, "values": " ".join(map(str, values))}


def run_tests(directory, scenes, **tests):
    file = directory / "tests.yml"
    one = {"interval": "1m", "input_series": list(over_time(scenes)), **tests}
    # All JSON is YAML.
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [one]}))
    done = promtool("test", "rules", file, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def at_the_end_of(number):
    return f"{(number + 1) * SCENE_MINUTES - 1}m"


def test_metrics_pass_the_prometheus_format_check(scenes):
    world = World(1)
    world.start(1)
    world.run(10)
    done = promtool("check", "metrics", input=told(world, 1))
    assert (done.returncode, done.stdout + done.stderr) == (0, b"")


def test_alerts(scenes, tmp_path):
    cluster = next(re.findall('cluster="(.*?)"', series)[0] for series in scenes[0] if "cluster=" in series)
    expected = [
        [],
        ["TotemdLoss", "TotemdWarning", "TotemdWarning", "TotemdWarning"],
        ["TotemdDown", "TotemdNodeMissing", "TotemdNoReserve", "TotemdCheckFailed", "TotemdServiceDown"],
        ["TotemdDown", "TotemdDown", "TotemdNodeMissing", "TotemdNodeMissing", "TotemdNoQuorum"],
    ]
    asked = [
        {
            "expr": f'count by (alertname) (ALERTS{{alertname="{name}", alertstate="firing"}})',
            "eval_time": at_the_end_of(number),
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": firing.count(name)}]
            if name in firing
            else [],
        }
        for number, firing in enumerate(expected)
        for name in re.findall(r"alert: (\w+)", RULES.read_text())
    ]
    lost = {
        "exp_labels": {"severity": "critical", "cluster": cluster},
        "exp_annotations": {
            "summary": f"{cluster}: no node has quorum",
            "description": "The cluster accepts no changes until enough nodes return. Run totemctl cluster status.",
        },
    }
    texts = {"alertname": "TotemdNoQuorum", "eval_time": at_the_end_of(3), "exp_alerts": [lost]}
    run_tests(tmp_path, scenes, promql_expr_test=asked, alert_rule_test=[texts])


@pytest.mark.parametrize("ready", [(1, 1), (1, 0), (0, 0)])
def test_two_of_three_votes_are_enough_with_a_ready_witness(scenes, tmp_path, ready):
    witness = {f'totemd_witness_ready{{job="node",instance="host{n}"}}': value for n, value in enumerate(ready, 1)}
    asked = {
        "expr": 'count(ALERTS{alertname="TotemdNoReserve", alertstate="firing"})',
        "eval_time": at_the_end_of(0),
        "exp_samples": [] if all(ready) else [{"labels": "{}", "value": 1}],
    }
    run_tests(tmp_path, [scenes[2] | witness], promql_expr_test=[asked])


def queries():
    """The dashboard's queries, with variables substituted."""
    dashboard = json.loads(DASHBOARD.read_text())
    for panel in dashboard["panels"]:
        for target in panel.get("targets", ()):
            yield target["expr"].replace("$cluster", ".+").replace("$__rate_interval", "5m")


def test_dashboard_queries_return_data(scenes, tmp_path):
    asked = [
        {
            "expr": f"count({query}) > bool 0",
            "eval_time": at_the_end_of(1),
            "exp_samples": [{"labels": "{}", "value": 1}],
        }
        for query in queries()
    ]
    assert len(asked) > 10
    run_tests(tmp_path, scenes, promql_expr_test=asked)
