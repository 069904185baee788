"""`totemctl witness join`: enrol this host as the witness of the cluster that issued a ticket."""

import os
import time
from argparse import Namespace
from functools import partial
from ipaddress import ip_address
from typing import Final

from totemd.admin.inviter import RETRY_S, JoinFailed, connect_to_member, rejection
from totemd.admin.service_units import has_systemd, is_installed, systemctl
from totemd.errors import BadPacket, printable_lines
from totemd.host.core_files import disable_core_dumps
from totemd.host.tls_frames import receive_frame
from totemd.managed.identity import UUID_SIZE
from totemd.managed.join.joiner import Fail
from totemd.managed.join.messages import (
    FROM_JOINER_MAX,
    Message,
    Refused,
    Welcome,
    WitnessHello,
    WitnessOffer,
    decode,
    encode,
)
from totemd.managed.join.ticket import TICKET_SIZE_MAX, Ticket, parse_ticket
from totemd.presentation.terminal.command import CommandError, print_result, progress
from totemd.presentation.terminal.interrupted import report_interrupt
from totemd.presentation.terminal.secret_words import read_secret
from totemd.witness.control import ask_server
from totemd.witness.parsers import STATE_DIR

UNIT: Final = "totemd-witness.service"
POLL_S: Final = 0.1


def join(arguments: Namespace) -> int:
    """Run `totemctl witness join`."""
    disable_core_dumps()
    parse = partial(parse_ticket, witness=True)
    ticket = parse(read_secret(arguments.ticket, "Ticket", 2 * TICKET_SIZE_MAX, parse))
    _start_service(arguments)
    enrolment = _Enrolment(arguments, ticket)
    with report_interrupt(arguments, lambda: "to resume, run totemctl witness join with the same ticket"):
        changed = enrolment.run()
        enrolment.wait_until_used()
    address, port = enrolment.address, enrolment.port
    text = (
        f"This host is {'now' if changed else 'already'} the witness of {ticket.cluster}, at {address} TCP port {port}."
    )
    facts = {"cluster_name": ticket.cluster, "id": enrolment.witness_id.hex(), "address": address, "port": port}
    print_result(arguments, text, **facts, changed=changed)
    return 0


def _start_service(arguments: Namespace) -> None:
    if arguments.state_dir == STATE_DIR and has_systemd() and is_installed(UNIT):
        progress(arguments, f"starting {UNIT}")
        done = systemctl("enable", "--now", UNIT)
        if done.returncode:
            raise CommandError(f"systemctl enable --now {UNIT} failed: {done.stderr.strip()}")


class _Enrolment:
    """The steps by which this host becomes a cluster's witness. Each can be repeated after a failure."""

    def __init__(self, arguments: Namespace, ticket: Ticket) -> None:
        self._arguments = arguments
        self._ticket = ticket
        self._deadline = time.monotonic() + arguments.timeout
        self._reported: set[str] = set()
        server = ask_server(arguments.state_dir, "status")
        self._fingerprint = bytes.fromhex(server["fingerprint"])
        earlier = [cluster["id"] for cluster in server["clusters"] if cluster["ticket"] == ticket.ident]
        # An id is reused only together with its record, so that an empty record can never replace a lost one.
        self.witness_id = bytes.fromhex(earlier[0]) if earlier else os.urandom(UUID_SIZE)
        bound = server["listen"] if server["listen"] and not ip_address(server["listen"]).is_unspecified else ""
        self.address: str = arguments.address or bound
        self.port: int = arguments.port or server["port"]

    def run(self) -> bool:
        """Register the cluster at this witness, then ask the cluster to add the witness to its corosync.conf.

        Return False if the cluster already has this witness.
        """
        directory, ticket = self._arguments.state_dir, self._ticket
        reply = self._ask(stored=False)
        if isinstance(reply, Welcome):
            return False
        if isinstance(reply, WitnessOffer):
            ask_server(directory, "add", self.witness_id, ticket.cluster, ticket.ident, reply.record)
            self._report(f"waiting for both nodes to connect to {self.address} TCP port {self.port}")
            reply = self._ask(stored=True)
        if isinstance(reply, Refused):
            if reply.code == "rejected":
                # Only this code guarantees that the cluster will never use the record.
                ask_server(directory, "forget", self.witness_id)
            raise rejection(Fail(reply.code, reply.reasons))
        if not isinstance(reply, Welcome):
            raise JoinFailed(f"the node that issued the ticket sent an unexpected {type(reply).__name__} message")
        return True

    def wait_until_used(self) -> None:
        """Wait until this witness can vote, which requires both nodes to have saved the new corosync.conf."""
        while True:
            clusters = ask_server(self._arguments.state_dir, "status")["clusters"]
            if any(cluster["id"] == self.witness_id.hex() and cluster["enrolled"] for cluster in clusters):
                return
            if time.monotonic() >= self._deadline:
                raise JoinFailed(
                    "this host was added as the cluster's witness, but the nodes are not using the witness yet; "
                    "run `totemctl cluster witness status` on a node"
                )
            time.sleep(POLL_S)

    def _ask(self, *, stored: bool) -> Message:
        """Ask the inviting node to add this host as the cluster's quorum witness, and return the reply.

        `stored` tells the node whether this host has already saved its record of the cluster. Temporary failures are
        retried until the deadline.
        """
        while True:
            try:
                return self._ask_once(stored)
            except JoinFailed as error:
                if not error.again or time.monotonic() + RETRY_S >= self._deadline:
                    raise
                self._report(f"{error}\ntrying again")
                time.sleep(RETRY_S)

    def _ask_once(self, stored: bool) -> Message:
        try:
            with connect_to_member(self._ticket, self._report) as connection:
                self.address = self.address or str(connection.getsockname()[0]).partition("%")[0]
                secret = self._ticket.secret
                hello = WitnessHello(secret, self.witness_id, self.address, self.port, self._fingerprint, stored)
                connection.settimeout(max(RETRY_S, self._deadline - time.monotonic()))
                connection.sendall(encode(hello))
                reply = decode(receive_frame(connection, FROM_JOINER_MAX))
        except (BadPacket, OSError) as error:
            raise JoinFailed(f"no valid reply from the node that issued the ticket: {error}", again=True) from None
        if isinstance(reply, Refused) and reply.code == "busy":
            raise rejection(Fail(reply.code, reply.reasons, again=True))
        return reply

    def _report(self, text: str) -> None:
        if text not in self._reported:
            self._reported.add(text)
            progress(self._arguments, printable_lines(text))
