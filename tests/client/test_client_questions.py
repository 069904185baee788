"""Programs ask and answer through real daemons that have neither quorum nor a store."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from totemd.client import Refused, api_tokens, blocking, requests
from totemd.services.questions.topics import ASSESS, UNIT_LOG, WANTED_FLAG, Answer, Caller
from totemd_lab.loopback import managed_cluster
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.realtime, pytest.mark.slow, pytest.mark.long]


def test_a_program_is_started_and_learns_who_asks(tmp_path_factory):
    with managed_cluster(tmp_path_factory.mktemp("q")) as cluster, ThreadPoolExecutor() as pool:
        node, absent, _ = cluster.nodes
        flag = node.socket.with_name(WANTED_FLAG)
        with blocking.connect(node.socket) as asker:
            asker.call(api_tokens.authenticate(asker.call(api_tokens.token_create("ann", "oncall"))))
            for forbidden in (requests.ask(ASSESS, b"", None, 1), requests.question_take([UNIT_LOG])):
                with pytest.raises(Refused, match="role"):
                    asker.call(forbidden)
            # A token gets logs only from a node with quorum.
            absent.stop()
            assert wait_until(lambda: len(asker.status().members) == 2 and asker.status().quorate, 20)
            assert not flag.exists()
            with blocking.connect(node.socket) as program:
                asked = pool.submit(asker.call, requests.ask(UNIT_LOG, b"?", [1], 30))
                assert wait_until(flag.exists, 5)
                question = program.call(requests.question_take([UNIT_LOG]))
                assert (question.data, question.caller) == (b"?", Caller(1, "ann", "oncall"))
                program.call(requests.question_answer(question.ident, b"!"))
                assert asked.result() == (Answer(1, b"!"),)
                asked = pool.submit(asker.call, requests.ask(UNIT_LOG, b"", [1, 2], 30))
                program.call(requests.question_take([UNIT_LOG]))
            assert [each.failure for each in asked.result()] == ["abandoned", "absent"]
            assert asker.call(requests.ask(UNIT_LOG, b"", [1], 5))[0].failure == "unattended"
        assert wait_until(lambda: not flag.exists(), 10)
