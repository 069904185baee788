"""The check `slow_clients` names the clients of a daemon that makes no report on its host."""

from totemd.client.protocol import ClientProtocol
from totemd.client.records import decode_status
from totemd.diagnosis.finding import Outcome, passed
from totemd.diagnosis.health.heavy_users import slow_clients
from totemd.diagnosis.health.model import Measured
from totemd.ipc.native.ports import Credentials
from worlds.detector_world import formed

PASSED = passed("works")


def test_only_the_slow_clients_are_named():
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
