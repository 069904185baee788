"""Tests a new link, or a node's new address, with the other members before it is put into the configuration."""

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final

import trio

from totemd.config.model import Configuration, TransportKind
from totemd.config.transport import link_port
from totemd.daemon.net.receiver import drain
from totemd.daemon.net.sockets import RingSockets
from totemd.errors import MachineError, OperatorError
from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS
from totemd.managed.link_trial import (
    PERIOD_S,
    TRIAL_TIMEOUT_S,
    Participant,
    Trial,
    TrialResult,
    TriedLink,
    trial_problems,
)
from totemd.node import Node
from totemd.node.effects import SendNow
from totemd.services.link_trials import LinkTrials

ANSWER_S: Final = TRIAL_TIMEOUT_S + 3.0
"""How long a test of a new link waits for all members to report which nodes they can hear on that link."""

BEGIN_S: Final = 5.0
POLL_INTERVAL_S: Final = 0.02
BATCH_MAX: Final = 1000


class LinkTester:
    """This node's part in the connectivity test that runs before a link is added to an encrypted cluster."""

    def __init__(
        self,
        node: Node,
        trials: LinkTrials,
        cluster_id: bytes,
        secrets: Callable[[], Iterable[bytes]],
        pump: Callable[[], None],
    ) -> None:
        self._node = node
        self._trials = trials
        self._cluster_id = cluster_id
        self._secrets = secrets
        self._pump = pump
        self._sockets: RingSockets | None = None
        """The temporary sockets of the running test; None if this node takes part with the ring's own sockets."""
        self._participant: Participant | None = None

    def serve(self, nursery: trio.Nursery) -> None:
        """From now on, take part in every test of a new link that includes this node. The tests run as tasks in
        `nursery`."""

        def changed(trial: Trial | None) -> None:
            # Close at once, because the next configuration may need the same ports.
            self._close()
            if trial is not None and self._node.nodeid in trial.addresses:
                nursery.start_soon(self._take_part, trial)

        self._trials.on_change = changed

    async def problems(self, trial: Trial, names: Callable[[NodeId], str]) -> list[str]:
        """Test a new link among all members and return the problems found. Raise OperatorError if the test was
        interrupted."""
        self._call_node(lambda: self._trials.begin(trial))
        try:
            with trio.move_on_after(BEGIN_S):
                while self._trials.trial is None:
                    await trio.sleep(POLL_INTERVAL_S)
            with trio.move_on_after(ANSWER_S):
                while self._is_current(trial) and not trial.addresses.keys() <= self._trials.heard.keys():
                    await trio.sleep(POLL_INTERVAL_S)
            if not self._is_current(trial):
                raise OperatorError(
                    "the link could not be tested: another link test is running, or the membership changed; try again"
                )
            return trial_problems(
                trial, self._trials.heard, _link_under_test(self._node.configuration, trial.number), names
            )
        finally:
            self._call_node(lambda: self._trials.end(trial))

    def receive(self, data: bytes) -> None:
        """Handle a link test datagram that arrived on a regular ring socket, rather than a temporary test socket."""
        if self._participant is not None and self._sockets is None:
            self._participant.receive(data)

    def _is_current(self, trial: Trial) -> bool:
        current = self._trials.trial
        return current is not None and current.ident == trial.ident

    def _call_node(self, what: Callable[[], None]) -> None:
        self._node.set_time(trio.current_time())
        what()
        self._pump()

    async def _take_part(self, trial: Trial) -> None:
        configuration = self._node.configuration
        network = _link_under_test(configuration, trial.number)
        own = trial.addresses[self._node.nodeid]
        if not self._is_current(trial):
            return
        if own != configuration.local.bind_addresses.get(trial.number):
            try:
                self._sockets = RingSockets(replace(configuration.transport, local_address=own, port=network.port))
            except MachineError as error:
                unable = TrialResult(problem=str(error))
                self._call_node(lambda: self._trials.tell(trial, unable))
                return
        participant = Participant(self._node.nodeid, trial, network, self._cluster_id, self._secrets)
        self._participant = participant
        deadline = trio.current_time() + TRIAL_TIMEOUT_S
        next_at, reported = 0.0, False
        # The sockets are closed when all members have reported or the membership changes.
        while self._participant is participant:
            now = trio.current_time()
            if now >= next_at:
                next_at = now + PERIOD_S
                self._send(participant, trial.number, network.port)
            if self._sockets is not None:
                _receive(participant, self._sockets)
            if not reported and (participant.complete or now >= deadline):
                reported = True
                self._call_node(lambda: self._trials.tell(trial, participant.heard))
            await trio.sleep(POLL_INTERVAL_S)

    def _send(self, participant: Participant, link: int, port: int) -> None:
        sockets = self._sockets
        for target, data in participant.due():
            if sockets is None:
                self._node.emit(SendNow(target, data, link))
                continue
            # Ignore send errors: the path will show up as missing in the result.
            with suppress(OSError):
                sockets.sender.sendto(data, sockets.multicast_target if target is None else (target, port))

    def _close(self) -> None:
        self._participant = None
        if self._sockets is not None:
            self._sockets.close()
            self._sockets = None


def _link_under_test(configuration: Configuration, number: int) -> TriedLink:
    transport = configuration.transport
    return TriedLink(
        port=link_port(transport.port, number),
        group=transport.mcast_address if transport.kind is TransportKind.UDP else None,
        size_bytes=min(configuration.totem.netmtu_bytes, 65507) - IP_UDP_HEADERS[transport.ipv6],
    )


def _receive(participant: Participant, sockets: RingSockets) -> None:
    for receiver in sockets.receivers:
        datagrams: list[tuple[bytes, str]] = []
        drain(receiver, datagrams, BATCH_MAX, Counter())
        for data, _ in datagrams:
            participant.receive(data)
