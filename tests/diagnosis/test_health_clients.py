"""The health checks that name heavy users, and their alerts and metrics."""

from totemd.alerts.problems import problems
from totemd.client.protocol import ClientProtocol
from totemd.client.records import HostFacts, HostReport, decode_status
from totemd.diagnosis.finding import Outcome, passed
from totemd.diagnosis.health.heavy_users import slow_clients
from totemd.diagnosis.health.metrics import metrics_text
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.diagnosis.health.registry import evaluate
from totemd.files.core.survey_results import SurveyResults
from totemd.ipc.native.ports import Credentials
from totemd.measures import RewrittenFile, SlowClient
from worlds.detector_world import formed

PASSED = passed("works")


def test_without_a_host_report_the_status_names_the_slow_clients():
    node = formed(2).lives[1].node

    def check():
        (result,) = slow_clients(Measured(0.0, decode_status(node.status()), (), (), PASSED, PASSED))
        return result

    for pid, name, mebibytes in [(7, "", 3), (8, "prompt", 0), (9, "stuck\x1b", 15)]:
        session = node.open_session(Credentials(pid, 0, 0), node.now)
        node.session_receive(session, ClientProtocol(name).hello(), node.now)
        session.send_chunks([bytes(mebibytes << 20)])
    evidence = check().sentence
    assert evidence.startswith("clients read too slowly: stuck")
    assert evidence.endswith("(pid 9) is 15.0 MiB behind, an unnamed client (pid 7) is 3.0 MiB behind")
    assert evidence.isprintable()
    node.session_closed(session, node.now)
    assert check().outcome is Outcome.PASSED


def test_only_the_node_of_a_slow_client_raises_the_alert():
    node = formed(2).lives[1].node
    status = decode_status(node.status())
    slow = SlowClient("indexer", 7, 1000, 2**24)
    for nodeid, alerts in [(1, 1), (2, 0)]:
        hosts = (HostReport(nodeid, 0.0, None, HostFacts(1, 0.0, 2**30, None, slow_clients=(slow,))),)
        results = evaluate(Measured(0.0, status, (), (), PASSED, PASSED, hosts=hosts))
        (finding,) = (each for each in results if each.check == "slow_clients")
        assert (finding.code, finding.nodes) == ("slow_clients.behind", (nodeid,))
        assert len(problems(status, (), [finding], ())) == alerts


def test_a_rewritten_file_fails_its_check_and_shows_in_the_metrics():
    status = decode_status(formed(2).lives[1].node.status())
    files = (RewrittenFile("/log", False, "root", "root on n2", 900_000), RewrittenFile("/a", True, "bo", "", 100_000))
    store = StoreStatus(True, "", "", False, 1, 1, (), "", survey=SurveyResults((), rewritten=files))
    state = Measured(0.0, status, (), (), PASSED, PASSED, store, PASSED)
    codes = [each.code for each in evaluate(state) if each.check == "files_wear"]
    assert codes == ["files_wear", "files_wear.hidden"]
    lines = metrics_text(state, []).decode().splitlines()
    (line,) = (line for line in lines if line.startswith("totemd_files_rewritten_bytes_per_second"))
    assert float(line.split()[-1]) == 1_000_000
