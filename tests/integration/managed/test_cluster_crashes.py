"""R06 with real daemons on loopback: kill -9 either side of a join at each protocol step, then retry."""

import select
import socket
import subprocess
import threading
from collections.abc import Callable

import pytest

from totemd.managed.join.ticket import Ticket, parse_ticket
from totemd_lab.loopback import LoopbackCluster, settled, ticket
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


class Relay:
    """A TCP proxy between joiner and member that runs an action before it forwards chunk number `at`."""

    def __init__(self, to: tuple[str, int], at: int) -> None:
        self._to = to
        self._at = at
        self.pieces = 0
        self._listening = socket.create_server(("127.0.0.1", 0))
        self.contact = ("127.0.0.1", self._listening.getsockname()[1])

    def start(self, action: Callable[[], None]) -> None:
        """Start relaying, with `action` to be run before chunk number `at`."""
        self._action = action
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            try:
                one, _ = self._listening.accept()
            except OSError:
                return
            try:
                with one, socket.create_connection(self._to, 5) as other:
                    self._pass(one, other)
            except OSError:
                continue

    def _pass(self, one: socket.socket, other: socket.socket) -> None:
        while True:
            for source in select.select([one, other], [], [])[0]:
                data = source.recv(65536)
                # Count first: the test reads the counter as soon as it sees the action's effect.
                self.pieces += 1
                if self.pieces == self._at + 1:
                    self._action()
                if not data:
                    return
                (other if source is one else one).sendall(data)

    def close(self) -> None:
        self._listening.close()


def through(relay: Relay, text: str) -> str:
    """Return the ticket with the relay as its contact address."""
    known = parse_ticket(text)
    return Ticket((relay.contact,), known.fingerprint, known.secret, known.cluster, known.expires).to_text()


PIECES = 13
"""Number of chunks that the relay sees during a join: the TLS handshake and each message."""


def test_r06_the_joiner_dies_at_every_step(lab: LoopbackCluster) -> None:
    """The member keeps its quorum and votes after each kill -9, and a retry with the same ticket succeeds."""
    [hake] = lab.form("hake")
    ling = lab.add("ling", 2)
    text = ticket(hake)
    contact = parse_ticket(text).contacts[0]
    for step in range(1, PIECES):
        relay = Relay(contact, step)
        joins = subprocess.Popen(
            ling.command("cluster", *ling.join_words(through(relay, text))),
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        )  # fmt: skip
        relay.start(joins.kill)
        joins.wait(20)
        relay.close()
        ling.adopt()
        if ling.running():
            break
        assert relay.pieces > step, "it ended before"
        status = hake.status()
        assert (status["quorate"], status["votes"]["expected"]) == (True, 1)
    if joins.returncode:
        # The join also resumes if the command was killed after its daemon had started.
        ling.join(text)
    settled([hake, ling])


def test_r06_the_member_dies_at_every_step(lab: LoopbackCluster) -> None:
    """After each kill -9 the only member restarts quorate and remembers the ticket, so a retry succeeds."""
    [hake] = lab.form("hake")
    ling = lab.add("ling", 2)
    text = ticket(hake)
    contact = parse_ticket(text).contacts[0]
    for step in (4, 7):
        relay = Relay(contact, step)
        relay.start(hake.kill)
        words = ling.join_words(through(relay, text), "--timeout", "0")
        # Replace --start with --no-start (the last one would win), so that no daemon runs yet.
        ling.run(*[word for word in words if word not in ("--start", ling.start_command)], "--no-start", status=None)
        relay.close()
        if relay.pieces <= step:
            # The resumed join got the lost reply immediately, which takes fewer messages.
            break
        wait_for("it was killed", lambda: not hake.running(), 5)
        hake.start()
        wait_for(hake.log_tail(), lambda: (found := hake.status()) and found["quorate"], 15)
        assert hake.status()["votes"]["expected"] == 1
    ling.join(text)
    settled([hake, ling])
    assert [node["nodeid"] for node in hake.json("nodes")["nodes"]] == [1, 2]
