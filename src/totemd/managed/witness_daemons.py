"""The witness's rules for who may act for a node: one daemon at a time, and no removed node.

They come before the rules of the vote (`managed.witness`). See protocol/, chapter "Identity".
"""

from collections.abc import Callable
from typing import Final

from totemd.managed.witness_preference import Preference
from totemd.record import record, replace
from totemd.wire.witness import HOST_SIZE, REMOVED_KEYS_MAX, Action, Reply, Request, Result, WitnessRecord

IN_CONTACT_S: Final = 3.0
"""A daemon is in contact for this long after its latest request, unless its connection closes."""
MOVED_S: Final = 120.0
"""For this long after the holder's latest request, no other host can act for the holder.

A copy with the same IP address cuts the holder off until the neighbours have renewed their ARP entries, which Linux
does within a minute.
"""
COPIES_MAX: Final = 16


@record
class _Contact:
    daemon: bytes
    peer_daemon: bytes
    """The daemon of the other node with which this one shares a ring; empty if there is none."""
    until: float
    connection: object


class Daemons:
    """The daemons of one cluster that are in contact with the witness. This is not stored."""

    def __init__(self, stored: WitnessRecord | None, now: float) -> None:
        self._contacts: dict[bytes, _Contact] = {}
        self._preference = Preference()
        self._holder_heard_at = now
        self._waiting: dict[bytes, bool] = {}
        """The daemons on other hosts that want to act for the holder, and whether the holder has been heard since."""
        if stored is not None and stored.daemon:
            # The holder needs time to notice that the witness has restarted.
            self._contacts[stored.holder] = _Contact(stored.daemon, b"", now + IN_CONTACT_S, None)

    def disconnected(self, connection: object) -> None:
        """Forget the daemon whose latest request came over `connection`, so that its successor need not wait."""
        self._contacts = {key: each for key, each in self._contacts.items() if each.connection is not connection}
        self._preference.disconnected(connection)

    def answer(
        self,
        before: WitnessRecord | None,
        sender: bytes,
        request: Request,
        connection: object,
        now: float,
        decide: Callable[[WitnessRecord | None], Reply],
    ) -> Reply:
        """Refuse the request, or return the reply that `decide` gives for the record, which must then be saved."""
        self._contacts = {key: each for key, each in self._contacts.items() if now < each.until}
        if before is None or sender not in (*before.nodes, *before.removed):
            return decide(before)
        refusal = self._refusal(before, sender, request, now)
        if refusal is not None:
            if not request.daemon:
                # A test of the connection only asks whether the witness accepts its sender.
                return Reply(request.serial, Result.UNKNOWN, None)
            return Reply(request.serial, refusal, before)
        if request.daemon:
            self._contacts[sender] = _Contact(request.daemon, request.peer_daemon, now + IN_CONTACT_S, connection)
            self._preference.heard(sender, request, connection, now)
        current = _with_removal(before, sender, request)
        peer = next((key for key in current.nodes if key != sender and key not in current.removed), b"")
        reply = decide(current)
        takes_free_vote = request.action is Action.CLAIM and reply.result is Result.OK and not current.holder
        if takes_free_vote and self._preference.defers(request, peer, now):
            reply = Reply(request.serial, Result.DEFERRED, current)
        assert reply.record is not None
        after = _with_origins(before, reply.record, request, reply.result)
        if after.daemon and after.daemon == request.daemon:
            self._holder_heard_at, self._waiting = now, dict.fromkeys(self._waiting, True)
        if after.daemon != before.daemon:
            self._waiting = {}
        holder = self._contacts.get(after.holder)
        is_in_contact = holder is not None and holder.daemon == after.daemon
        reserved = after.daemon if is_in_contact else self._host(after, now)
        return Reply(reply.serial, reply.result, after, reserved, sees_peer=peer in self._contacts)

    def _host(self, stored: WitnessRecord, now: float) -> bytes:
        """Return the host to which the holder is bound; empty if there is none."""
        host = stored.daemon[:HOST_SIZE]
        return host if any(host) and now < self._holder_heard_at + MOVED_S else b""

    def _refusal(self, stored: WitnessRecord, sender: bytes, request: Request, now: float) -> Result | None:
        # If two nodes have removed each other, the holder wins.
        if sender in stored.removed and not (sender == stored.holder and _removes(stored, sender, request)):
            return Result.REMOVED
        # A poll without an id tests the connection.
        if not request.daemon and request.action is Action.POLL:
            return None
        holding = stored.daemon if sender == stored.holder else b""
        if holding and request.daemon == holding:
            return None
        if holding and (host := self._host(stored, now)) and not request.daemon.startswith(host):
            if len(self._waiting) < COPIES_MAX:
                self._waiting.setdefault(request.daemon, False)
            return Result.DUPLICATE if self._waiting.get(request.daemon) else Result.MOVED
        others = (each.peer_daemon for key, each in self._contacts.items() if key != sender and key in stored.nodes)
        member, known = next(others, b""), self._contacts.get(sender)
        is_member = bool(member) and member == request.daemon
        if known is not None and known.daemon != request.daemon and (known.daemon == holding or not is_member):
            return Result.DUPLICATE
        return Result.ELSEWHERE if member and not is_member else None


def _removes(stored: WitnessRecord, sender: bytes, request: Request) -> bool:
    """Return whether the request reports a removal that the witness believes."""
    # A node that was restored from a backup does not list the nodes that have joined since.
    is_newer = request.removed_in > (stored.nodes_since or stored.config_version)
    return is_newer and request.removed not in (b"", sender)


def _with_removal(stored: WitnessRecord, sender: bytes, request: Request) -> WitnessRecord:
    if not _removes(stored, sender, request):
        return stored
    others = [key for key in stored.removed if key not in (sender, request.removed)]
    return replace(stored, removed=(request.removed, *others)[:REMOVED_KEYS_MAX])


def _with_origins(before: WitnessRecord, after: WitnessRecord, request: Request, result: Result) -> WitnessRecord:
    """Record which daemon has got the vote, and since which version the record has had its nodes."""
    if after.nodes != before.nodes or not after.nodes_since:
        after = replace(after, nodes_since=after.config_version)
    if result is Result.OK and request.action in (Action.CLAIM, Action.TAKEOVER):
        return replace(after, daemon=request.daemon)
    return after if after.holder else replace(after, daemon=b"")
