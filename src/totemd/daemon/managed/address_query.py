"""Finds out whether the cluster's corosync.conf gave this node a new IP address while it was stopped.

The daemon checks this at startup if no interface has the address in its local corosync.conf. Using the addresses that
the host does have, it authenticates to the other nodes and downloads the current configuration, without joining a ring.
See protocol/, chapter "Changing a node".
"""

import os
import socket
import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from totemd.config.model import Configuration
from totemd.daemon.net.encryption import read_keys, seal_maker
from totemd.daemon.net.receiver import drain
from totemd.daemon.net.sockets import open_socket
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.managed.catchup import CatchUp
from totemd.managed.catchup_payload import Handover
from totemd.managed.change import Change
from totemd.managed.identity import Identity
from totemd.node.links.admission import ASKS_FOR_ADDRESS, Admission
from totemd.seal.messages import Credentials
from totemd.seal.verdict import ADMITTED, Verdict
from totemd.services.changes.ledger import decode_record

HELLO_INTERVAL_S: Final = 1.0
BATCH_MAX: Final = 200
"""Maximum number of datagrams that one call of `poll` reads."""


class AddressQuery:
    """One attempt to download the cluster's configuration, to learn whether this node's address has changed."""

    def __init__(self, configuration: Configuration, identity: Identity | None) -> None:
        """Load the cluster's encryption key, and listen on the ring's port at all of the host's addresses.

        Raise OSError or TotemdError on failure.
        """
        settings, cluster_id, transport = configuration.seal, configuration.cluster_id, configuration.transport
        assert settings is not None
        assert cluster_id is not None
        self.answer: Change | None = None
        """The newer configuration that another node has sent in reply to the query; None until then."""
        self.version = configuration.config_version
        self._configuration = configuration
        nodeid = configuration.local.nodeid
        self._peers = {node.nodeid: node.address for node in configuration.nodes if node.nodeid != nodeid}
        self._sources: dict[NodeId, str] = {}
        """The source address of each peer's packets. It may differ from the one in this node's outdated nodelist."""
        self._hello_at = 0.0
        self._download = CatchUp(self, cluster_id=cluster_id, nodeid=nodeid, identity=identity, random_bytes=os.urandom)
        shown = Admission(configuration, cluster_id).credentials()
        shown = replace(shown, config_version=0, features=shown.features | ASKS_FOR_ADDRESS)
        self._seal = seal_maker(settings, read_keys(Path(settings.keyfile))[0])(
            cluster_id=cluster_id, nodeid=nodeid, credentials=lambda: shown, judge=self._judge, log=self.log
        )
        self._seal.on_control = self._control_received
        self._socket: socket.socket = open_socket("::" if transport.ipv6 else "0.0.0.0", transport.port, transport.dscp)

    def close(self) -> None:
        self._socket.close()

    def poll(self) -> None:
        """Continue asking the other nodes whether this node's IP address was changed while it was stopped.

        Handle their replies and send any requests that are due, without blocking.
        """
        now = time.monotonic()
        datagrams: list[tuple[bytes, str]] = []
        drain(self._socket, datagrams, BATCH_MAX, Counter())
        for data, source in datagrams:
            self._seal.open(data, now)
            # Only authentic datagrams get a reply.
            self._sources |= {nodeid: source for nodeid, _ in self._seal.outbox if nodeid in self._peers}
            self._flush()
        if now >= self._hello_at:
            self._hello_at = now + HELLO_INTERVAL_S
            self._seal.start(now)
        self._download.handle_timer(now)
        self._flush()

    def _flush(self) -> None:
        for receiver, data in self._seal.outbox:
            known = (*self._peers.items(), *self._sources.items())
            for address in {address for nodeid, address in known if receiver in (None, nodeid)}:
                # The network may not be up yet.
                with suppress(OSError):
                    self._socket.sendto(data, (address, self._configuration.transport.port))
        self._seal.outbox.clear()

    def _judge(self, shown: Credentials) -> Verdict:
        if shown.config_version > self.version:
            self._download.behind(shown.nodeid, shown.config_version, time.monotonic())
        # Never reject: if this host is a clone, the peer would then ignore the real node. The download verifies its
        # sender, and ring packets are discarded.
        return ADMITTED

    def _control_received(self, nodeid: NodeId, body: bytes, credentials: Credentials) -> None:
        with suppress(BadPacket):
            self._download.hear(nodeid, body, time.monotonic())

    # managed.catchup.Environment

    def send(self, nodeid: NodeId, body: bytes) -> None:
        self._seal.send_control(nodeid, body)

    def public_key(self, nodeid: NodeId) -> bytes | None:
        node = self._configuration.node(nodeid)
        return None if node is None else node.public_key

    def handover(self) -> Handover | None:
        return None

    def take(self, nodeid: NodeId, handed: Handover) -> int:
        self.answer = decode_record(handed.record)[0].active
        self.version = self.answer.version
        return self.version

    def log(self, level: str, text: str) -> None:
        """Discard a log message. The query is retried often, so its expected rejections would flood the log."""
