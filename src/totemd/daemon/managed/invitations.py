"""Join tickets, the secrets that let new nodes join, and the TCP port on which new nodes present them.

The port is open only while a ticket issued by this node is valid.
"""

import os
import ssl
import time
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import Final

import trio

from totemd.config.addresses import needs_zone
from totemd.daemon.managed.join_server import EnrolWitness, JoinServer, ProposeJoinChange
from totemd.daemon.managed.node_files import remove
from totemd.errors import MachineError, OperatorError
from totemd.host.certificates import CERTIFICATE_FILE, open_certificate
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.shortage.threads import in_thread
from totemd.host.state import read_file, replace_file
from totemd.managed.join.issued_tickets import ALL, TICKETS_FILE, IssuedTicket, Tickets, TooManyTickets
from totemd.managed.join.joiner import SponsorAction
from totemd.managed.join.replacement import ReplacedHost
from totemd.managed.join.sponsor import Sponsor
from totemd.managed.join.ticket import SECRET_SIZE, Ticket
from totemd.services.api_tokens import ApiTokens

FILE_SIZE_MAX: Final = 4 * 1024 * 1024
BACKLOG: Final = 16
TURN_TIMEOUT_S: Final = 10.0
"""Seconds that a joining host waits while other hosts are being added, before it is told to retry."""
LISTEN_AGAIN_S: Final = 5.0
"""Delay before trying again to listen for joining nodes, after the address or TCP port was unavailable."""

# Tickets expire by the wall clock, which may be stepped, so a timer set in advance could be wrong.
EXPIRY_CHECK_S: Final = 30
"""The longest interval between checks for expired join tickets."""


class Invitations:
    """The join tickets that this node has issued, on disk and in memory. `run` keeps the TCP port for joining nodes
    open while any ticket is valid."""

    def __init__(
        self,
        state_dir: Path,
        *,
        where: Callable[[], tuple[str, int]],
        new_sponsor: Callable[[Tickets, bytes], Sponsor],
        carry: ProposeJoinChange,
        log: Callable[[str, str], None],
        unix_now: Callable[[], int] = lambda: int(time.time()),
        enrol: EnrolWitness | None = None,
        cluster_id: bytes | None = None,
        tokens: ApiTokens | None = None,
    ) -> None:
        """Load this node's join tickets from `state_dir`. An unreadable ticket file is logged and treated as empty.

        New nodes present their tickets to a TLS server on this node, which uses these callbacks:

        - `where` returns the address and TCP port to listen on.
        - `new_sponsor` creates the handler for one new node, given the tickets and the certificate's fingerprint.
        - `carry` proposes adding the node to corosync.conf, or removing it if its join fails.
        - `enrol` handles a host that joins as the witness (tie-breaker) of a two-node cluster.
        """
        self._state_dir = state_dir
        self._listen_address = where
        self._new_sponsor = new_sponsor
        self._propose = carry
        self._enrol = enrol
        self._cluster_id = cluster_id
        self._log = log
        self._unix_now = unix_now
        self._changed = trio.Event()
        """An event that is set when tickets are issued or revoked."""
        self._open_at: tuple[str, int] | None = None
        """The address and port of the join listener while it is open."""
        self._storing = trio.Lock()
        self._proposing = trio.Lock()
        """A lock that adds joining nodes to corosync.conf one at a time, because concurrent changes would conflict."""
        self._opening = trio.Lock()
        """A lock that keeps two tasks from loading the TLS certificate or opening the TCP port for joining nodes at
        once.
        """
        self._tls: tuple[ssl.SSLContext, bytes] | None = None
        self.tickets = self._load()
        self._tokens = tokens
        self._unsaved = trio.Event()
        """Set when tickets have been revoked without a request that stores them."""
        if tokens is not None:
            tokens.on_merged = self._follow_tokens
            self._follow_tokens()

    def _follow_tokens(self) -> None:
        """Revoke the tickets whose API token has ended, or that were revoked while this node was away.

        Also tell the other nodes of the tickets that are used up. This runs every few seconds.
        """
        tokens = self._tokens
        assert tokens is not None

        def has_ended(ticket: IssuedTicket) -> bool:
            is_orphan = bool(ticket.parent) and tokens.is_revoked(ticket.parent)
            is_recalled = ticket.used_by is None and tokens.derived.revokes_ticket(ticket.ident, ticket.serial)
            return not ticket.revoked and (is_orphan or is_recalled)

        for ticket in self.tickets.revoke_if(has_ended, self._unix_now()):
            self._log("notice", f"ticket {ticket.ident} was revoked with its API token, or on another node")
            self._unsaved.set()
            self._notify()
        self._follow_clock(tokens)
        tokens.record_ended_tickets([ticket.ident for ticket in self.tickets.take_spent()])

    def _follow_clock(self, tokens: ApiTokens) -> None:
        for digest, grant in list(tokens.grants.tickets.items()):
            if self.tickets.find(digest) is None:
                del tokens.grants.tickets[digest]
            elif self.tickets.redate(digest, tokens.granted_until(grant)):
                self._unsaved.set()
                self._notify()

    async def keep_saved(self) -> None:
        """Store such revocations, until cancelled."""
        while True:
            await self._unsaved.wait()
            self._unsaved = trio.Event()
            try:
                await self.store()
            except Exception as error:
                if not (SHORTAGES.explain(error) or isinstance(error, MachineError)):
                    raise
                self._log("err", f"cannot save the revocation of a ticket: {error}")

    async def end_all(self) -> None:
        """Revoke all tickets, and erase the TLS key that they pin. Raises MachineError."""
        async with self._opening:
            await in_thread(remove, self._state_dir / CERTIFICATE_FILE)
            self._tls = None
            self.tickets.revoke_if(lambda ticket: True, self._unix_now())
        self._notify()
        await self.store()

    async def invite(
        self,
        cluster: str,
        ttl_s: int,
        node_name: str | None,
        votes: int,
        *,
        witness: bool = False,
        uses: int = 1,
        replaces: ReplacedHost | None = None,
        parent: bytes = b"",
    ) -> Ticket:
        """Create, store and return a ticket with which `uses` new nodes, or a witness, can join the cluster.

        It ends with the API token whose hash is `parent`. Raises ServiceError if that is no longer valid.
        Raises OperatorError or MachineError, for example if the TCP port for joining nodes cannot be opened.
        """
        _, fingerprint = await self._certificate()
        async with self._opening:
            if self._open_at is None:
                # Test the port now, so that the requester learns if the ticket would be unusable.
                (await self._listen()).socket.close()
        now = self._unix_now()
        if not self._is_current(fingerprint):
            raise OperatorError("the nodes' keys are being renewed; try again")
        expires = now + ttl_s
        if parent:
            assert self._tokens is not None
            self._tokens.verify(parent)
        grant = None
        if self._tokens is not None:
            grant = self._tokens.grant(ttl_s, parent, self._tokens.postdating_s())
            expires = self._tokens.granted_until(grant)
        # Prefer the open listener, as in earlier tickets, even if the configured port has changed since.
        where = self._listen_address() if self._open_at is None or self._has_moved else self._open_at
        ticket = Ticket(
            (where,),
            fingerprint,
            os.urandom(SECRET_SIZE),
            cluster,
            expires,
            votes,
            witness=witness,
            cluster_id=self._cluster_id,
            uses=uses,
            replaces=node_name if replaces else None,
        )
        try:
            issued = IssuedTicket(
                ticket.digest,
                ticket.expires,
                node_name,
                votes=votes,
                witness=witness,
                max_uses=uses,
                replaces=replaces,
                parent=parent,
                lifetime_s=ttl_s,
                serial=0 if self._tokens is None else self._tokens.derived.serial,
            )
            self.tickets.add(issued, now)
        except TooManyTickets:
            raise OperatorError(
                "there are too many unused join tickets; let some expire, or revoke them: totemctl cluster invite "
                "--revoke all"
            ) from None
        if grant is not None:
            assert self._tokens is not None
            self._tokens.note_ticket(ticket.digest, grant)
        await self.store()
        self._notify()
        return ticket

    async def revoke(self, ident: str) -> list[IssuedTicket]:
        """Revoke the join ticket with the id `ident`, or all of this node's tickets if `ident` is ALL. Return the
        revoked tickets.

        Raises OperatorError or MachineError.
        """
        revoked = self.tickets.revoke(ident, self._unix_now())
        if not revoked and ident != ALL:
            raise OperatorError(
                f'this node did not issue ticket "{ident}"; revoke it on the node that issued it. '
                "To list a node's tickets: totemctl cluster invite --list"
            )
        if self._tokens is not None:
            self._tokens.record_ended_tickets([ticket.ident for ticket in revoked])
        self._notify()
        await self.store()
        return revoked

    def configuration_changed(self) -> None:
        """Move the listener for joining nodes if this node's address has changed."""
        if self._has_moved:
            self._notify()

    @property
    def _has_moved(self) -> bool:
        return self._open_at is not None and self._open_at[0] != self._listen_address()[0]

    def _is_current(self, fingerprint: bytes) -> bool:
        return self._tls is not None and self._tls[1] == fingerprint

    def _listens_until(self, fingerprint: bytes) -> int:
        """Return the Unix time until which the open listener is needed; 0 if it is not, or must be replaced."""
        if self._has_moved or not self._is_current(fingerprint):
            return 0
        return self._open_until()

    def _open_until(self) -> int:
        before = self.tickets.all()
        self.tickets.forget_old(self._unix_now(), trio.current_time())
        if self.tickets.all() != before:
            self._unsaved.set()
        return self.tickets.open_until(self._unix_now())

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def store(self) -> None:
        """Write this node's join tickets to disk. Raise MachineError on failure."""
        async with self._storing:
            data = self.tickets.to_bytes()
            await in_thread(replace_file, self._state_dir / TICKETS_FILE, data)

    async def run(self) -> None:
        """Listen for joining nodes whenever a join ticket issued by this node is valid, until cancelled."""
        last_error = ""
        while True:
            changed = self._changed
            if not self._open_until():
                with trio.move_on_after(EXPIRY_CHECK_S if self.tickets.all() else inf):
                    await changed.wait()
                continue
            try:
                await self._serve()
                last_error = ""
            except Exception as error:
                if not (SHORTAGES.explain(error) or isinstance(error, MachineError | OperatorError)):
                    raise
                if str(error) != last_error:
                    # Log each error only once, because a ticket may be valid for a week.
                    last_error = str(error)
                    self._log("err", last_error)
                await trio.sleep(LISTEN_AGAIN_S)

    async def _serve(self) -> None:
        context, fingerprint = await self._certificate()
        async with self._opening:
            listener = await self._listen()
            self._open_at = self._listen_address()
        try:
            await self._serve_joins(listener, context, fingerprint)
        finally:
            self._open_at = None

    async def _serve_joins(self, listener: trio.SocketListener, context: ssl.SSLContext, fingerprint: bytes) -> None:
        server = JoinServer(
            context,
            lambda: self._new_sponsor(self.tickets, fingerprint),
            self._propose_in_turn,
            self._log,
            self._enrol,
        )
        address, port = self._listen_address()
        self._log("info", f"listening for joining nodes at {address} TCP port {port} while a ticket is valid")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.serve, listener)
            while (until := self._listens_until(fingerprint)) or server.busy:
                changed = self._changed
                with trio.move_on_after(max(1, min(EXPIRY_CHECK_S, until - self._unix_now()))):
                    await changed.wait()
            nursery.cancel_scope.cancel()
        if not self._has_moved:
            self._log("info", f"no valid join tickets remain: TCP port {port} is closed")

    async def _propose_in_turn(self, sponsor: Sponsor, kind: str) -> list[SponsorAction]:
        with trio.move_on_after(inf if kind == "abort-join" else TURN_TIMEOUT_S) as waiting:
            await self._proposing.acquire()
        if waiting.cancelled_caught:
            return sponsor.undecided("other nodes are joining")
        try:
            return await self._propose_and_store(sponsor, kind)
        finally:
            self._proposing.release()

    async def _propose_and_store(self, sponsor: Sponsor, kind: str) -> list[SponsorAction]:
        # The ticket's holder must be on disk before the ticket admits anyone.
        try:
            await self.store()
        except MachineError as error:
            self._log("err", str(error))
            return sponsor.rejected((str(error),))
        actions = await self._propose(sponsor, kind)
        try:
            await self.store()
        except MachineError as error:
            self._log("err", str(error))
        return actions

    async def _certificate(self) -> tuple[ssl.SSLContext, bytes]:
        async with self._opening:
            if self._tls is None:
                self._tls = await in_thread(open_certificate, self._state_dir)
            return self._tls

    async def _listen(self) -> trio.SocketListener:
        address, port = self._listen_address()
        if needs_zone(address):
            raise OperatorError(
                f"new nodes cannot join over the link-local address {address}; give link 0 routable or "
                "unique local (fd00::/8) addresses"
            )
        try:
            listeners = await trio.open_tcp_listeners(port, host=address, backlog=BACKLOG)
        except OSError as error:
            raise OperatorError(
                f"cannot listen at {address} TCP port {port} for joining nodes: {error.strerror or error}; is the port "
                "in use? Set totem.join_port to a free port"
            ) from error
        return listeners[0]

    def _load(self) -> Tickets:
        file = self._state_dir / TICKETS_FILE
        try:
            data = read_file(file, FILE_SIZE_MAX)
            return Tickets() if data is None else Tickets.parse(data)
        except (MachineError, ValueError) as error:
            self._log("err", f"the join ticket file {file} cannot be used, so all tickets are invalid: {error}")
            return Tickets()
