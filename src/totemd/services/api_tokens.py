"""Replicates the hashes of API tokens to all nodes (protocol/, chapter "Services", section "API tokens").

Nodes multicast their lists of tokens, and merge each received list into their own. A token that is revoked in either
list stays revoked. The order of merging therefore does not matter, and a node that was offline cannot bring a revoked
token back.

Only the latest revoked tokens are kept. The horizon is the newest creation time among those that were dropped. A token
from before the horizon that this node does not know counts as revoked.
"""

from collections import deque
from collections.abc import Callable
from math import ceil
from typing import Final, Protocol

from totemd.elapsed import DRIFT, SKEW_S, Ages, ClockSettings, must_store_age, storing_interval_s
from totemd.errors import BadPacket, Code, MachineError, ServiceError, printable
from totemd.ids import NodeId
from totemd.limits import API_TOKENS_MAX
from totemd.record import record, replace
from totemd.releases import Release
from totemd.services.base import Host, ServiceId
from totemd.services.derived_credentials import (
    DerivedCredentials,
    Fact,
    creation,
    descendants_revocation,
    seen_age,
    ticket_revocation,
)
from totemd.services.grants import Grant, Grants
from totemd.services.token_migrations import (
    decode_any_table,
    encode_format_1,
    format_1_file_name,
    is_reserved,
    shortened,
)
from totemd.services.token_table import (
    DATE_MAX,
    SINCE,
    StoredToken,
    TokenTable,
    encode_table,
    state_file_content,
    state_file_name,
    table_in_state_file,
)
from totemd.totem.api import MembershipKind, RingMembership
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

TABLE_FUNCTION: Final = 0

SESSIONS_MAX: Final = 100
REVOKED_KEPT: Final = 500
EXPIRED_KEPT_S: Final = 86400
LONG_LIVED_S: Final = 30 * 86400
"""The lifetime from which the health checks announce a token's expiry."""
EXPIRY_CHECK_S: Final = 5.0
REPLICATION_TIMEOUT_S: Final = 8.0

Done = Callable[[ServiceError | None], None]


@record
class _LoginTicket:
    login: str
    deadline: float


class Releases(Protocol):
    """What decides the table's format."""

    def is_committed(self, release: Release) -> bool:
        """Return whether this node can no longer go back to before `release`."""

    def all_daemons_have(self, release: Release) -> bool:
        """Return whether no member runs an older totemd."""


class ApiTokens:
    """The service that creates, revokes and verifies API tokens, and replicates their hashes to all nodes.

    `cluster` identifies this node's cluster. Tokens on disk that belong to another cluster are discarded.
    """

    def __init__(self, host: Host, cluster: bytes, unix_time: Callable[[], float], releases: Releases) -> None:
        self._host = host
        self._cluster = cluster
        self._unix_time = unix_time
        self.clock_lag_s: Callable[[], float] = float
        """Returns by how much this node's clock is behind that of most members."""
        self.is_ring_exposed: Callable[[], bool] = bool
        """Returns whether the ring is unencrypted without `secauth: off`."""
        self.clock = ClockSettings()
        self.grants = Grants(host)
        self._releases = releases
        self._has_current_file = False
        self._has_format_1_tokens = False
        """Whether the state file of format 1 may hold any entry."""
        self._tokens: dict[bytes, StoredToken] = {}
        self._horizon = 0
        self.derived = DerivedCredentials()
        self.on_merged: Callable[[], None] = lambda: None
        """Called whenever a token or ticket may have been revoked, or its date corrected."""
        self._sessions: dict[bytes, StoredToken] = {}
        self._login_tickets: dict[str, _LoginTicket] = {}
        """By id, the tickets that other nodes have issued to this node's web logins, which they do not know."""
        self._ages = Ages[bytes]()
        self._deleted: deque[bytes] = deque(maxlen=API_TOKENS_MAX)
        """The digests of the expired tokens that this node has deleted. Members that started later still send them."""
        self._unsent = False
        self._waiting: dict[Done, set[StoredToken | Fact]] = {}
        """The unfinished requests to create or revoke API tokens on this node.

        Maps each request's completion callback to the changed tokens and facts that the ring has yet to deliver.
        """
        self._unsaved: set[Done] = set()
        """The completion callbacks of this node's API token changes that are not yet on disk."""
        self._users: dict[Callable[[str], None], bytes] = {}
        """The client connections that use an API token, as {callback that closes the connection: hash of the token}."""
        self._load()

    def all(self) -> list[StoredToken]:
        """Return all tokens, including revoked and recently expired ones."""
        return [*self._tokens.values(), *self._sessions.values()]

    def table(self) -> bytes:
        """Return the replicated tokens, the facts and the horizon, encoded as this node stores them."""
        return encode_table(self._table()) if self._is_migrated() else encode_format_1(self._table())

    def _table(self) -> TokenTable:
        return TokenTable(tuple(self._tokens.values()), tuple(self.derived.facts()), self._horizon)

    def _is_migrated(self) -> bool:
        return self._has_current_file or self._releases.is_committed(SINCE)

    def state(self, token: StoredToken) -> str:
        """Return "valid", "revoked" or "expired"."""
        if token.revoked:
            return "revoked"
        return "expired" if 0 < self.expiry(token) <= self._unix_time() else "valid"

    def expiry(self, token: StoredToken) -> int:
        """Return when a token expires, or 0. Its entry keeps a wrong clock's dates, on which the horizon relies."""
        return self.derived.corrected_expiry(token.digest) or token.expires

    def grant(self, ttl_s: int | None, parent: bytes, postdating_s: int) -> Grant:
        """Return the record of a credential that is issued now."""
        date = self._read_clock()
        return Grant(self.clock.setting, int(date) + ttl_s if ttl_s else 0, postdating_s, parent)

    def note_ticket(self, digest: bytes, grant: Grant) -> None:
        """Remember the grant of a join ticket."""
        self.grants.tickets[digest] = grant
        self._read_clock()

    def _read_clock(self) -> float:
        date = self._unix_time()
        self.clock.observe(date, self._host.now)
        self.grants.follow(self.clock)
        return date

    def granted_until(self, grant: Grant) -> int:
        """Return when a credential should expire, by what is known of the clock now; 0 if its parent is gone."""
        limits = [DATE_MAX]
        if grant.ends:
            limits.append(grant.ends + max(grant.postdating_s, self.clock.correction_s(grant.setting)))
        if grant.parent:
            parent = self._tokens.get(grant.parent) or self._sessions.get(grant.parent)
            if parent is None:
                return 0
            limits.append(self.expiry(parent) or DATE_MAX)
        return min(limits)

    def watch_clock(self) -> None:
        """Date this node's credentials again if its clock has been corrected. Call this every few seconds."""
        self._read_clock()
        # The other nodes must not get dates from a clock that is ahead of theirs.
        may_postpone = self.clock_lag_s() >= 0
        has_changed = False
        for digest, grant in list(self.grants.tokens.items()):
            token = self._tokens.get(digest) or self._sessions.get(digest)
            expires = self.granted_until(grant)
            if token is None or token.revoked or not expires:
                del self.grants.tokens[digest]
            elif token.session:
                self._sessions[digest] = replace(token, expires=expires)
            elif expires < self.expiry(token) or (expires > self.expiry(token) and may_postpone):
                self.derived.correct_expiry(digest, expires)
                self._host.log("notice", f"the expiry date of API token {token.name} was corrected with the clock")
                has_changed = True
        if has_changed:
            self._save(self._log_failure)
            self._unsent = True
            self.retry_pending()
        self.on_merged()

    def postdating_s(self) -> int:
        """Return what to add to the date of a new credential, so that correcting this node's clock does not end it."""
        return max(0, int(self.clock_lag_s()))

    def next_expiry_s(self) -> float | None:
        """Return the time until the first valid, long-lived token expires, or None if there is none."""
        valid = [token for token in self._tokens.values() if self.state(token) == "valid"]
        long_lived = [token for token in valid if token.expires - token.created >= LONG_LIVED_S]
        by_date_s = [self.expiry(token) - self._unix_time() for token in long_lived]
        return min([*by_date_s, *map(self._lifetime_left_s, long_lived)], default=None)

    def verify(self, digest: bytes) -> StoredToken:
        """Look up an API token by the hash of its secret. Raise ServiceError (SECURITY) unless the token is valid."""
        token = self._tokens.get(digest) or self._tokens.get(shortened(digest))
        if token is not None:
            self._check_not_exposed()
        token = token or self._sessions.get(digest)
        if token is None or self.state(token) != "valid":
            state = "unknown" if token is None else self.state(token)
            text = f"the API token is {state}: create one with totemctl token create"
            raise ServiceError(Code.SECURITY, text, detail=state)
        return token

    def _check_not_exposed(self) -> None:
        """Only the tokens of web logins never cross the ring."""
        if self.is_ring_exposed():
            raise ServiceError(
                Code.SECURITY,
                "the ring is not encrypted, so anyone on its network could forge an API token. As root on a node, "
                "encrypt it (see docs/corosync.md). Or, to accept the risk, write `secauth: off` in section totem of "
                "corosync.conf on every node, and run `totemctl reload`; in a managed cluster, run "
                "`totemctl cluster config set totem.secauth off`. `totemctl web login` works without that",
            )

    def is_revoked(self, digest: bytes) -> bool:
        """Return whether a token that this node has known can never be valid again."""
        token = self._tokens.get(digest) or self._sessions.get(digest)
        return token is None or token.revoked

    def named(self, name: str) -> list[StoredToken]:
        """Return the replicated tokens with this name, in any state."""
        return [token for token in self._tokens.values() if token.name == name]

    def descendants(self, name: str) -> list[StoredToken]:
        """Return the tokens that those with this name have created, directly or through other tokens."""
        ancestors = [token.digest for token in self.named(name)]
        return [self._tokens[digest] for digest in self.derived.descendants(ancestors, self._tokens)]

    def orphans(self) -> set[bytes]:
        """Return the hashes of the valid tokens that descend from a revoked one."""
        valid = [token.digest for token in self._tokens.values() if self.state(token) == "valid"]
        return set(self.derived.descendants([token.digest for token in self._revoked()], valid))

    def limit_lifetime(self, token: StoredToken, ttl_s: int) -> int:
        """Return `ttl_s`, or the time until the valid `token` expires if that is shorter."""
        if not token.expires:
            return ttl_s
        return max(1, min(ttl_s, int(self.expiry(token) - self._unix_time())))

    def may_be_revoked(self, token: StoredToken) -> bool:
        """Return whether this node may have missed the revocation of `token`, because it has no quorum.

        Web login tokens are exempt, because they exist only on this node.
        """
        return not token.session and not self._host.has_quorum

    def check_quorum(self, token: StoredToken) -> None:
        """Refuse the API `token` with ServiceError (BUSY) if it may have been revoked."""
        if self.may_be_revoked(token):
            raise ServiceError(
                Code.BUSY,
                "this node has no quorum, so API tokens grant only read access to its status; "
                "use totemctl on the node, which needs no API token",
            )

    def create(
        self,
        digest: bytes,
        name: str,
        role: str,
        ttl_s: int | None,
        done: Done,
        *,
        session: bool,
        not_after: int = 0,
        parent: bytes = b"",
    ) -> None:
        """Create an API token, and call `done` once all members accept it. May raise ServiceError.

        `digest` is the hash of the token's secret. A `session` token is kept only in this node's memory. Unless
        `not_after` is 0, the token expires at that time at the latest. `parent` is the hash of its creator.
        """
        if is_reserved(digest):
            raise ServiceError(Code.INVALID_PARAM, "the digest is not the SHA-256 hash of a secret")
        if not session:
            self._check_not_exposed()
        if role == "oncall" and not session and not self._is_migrated():
            # Release 0.6 reads this; it goes with the next release.
            digest = shortened(digest)
        grant = self.grant(ttl_s, parent, 0 if session else self.postdating_s())
        now = (grant.ends - ttl_s if ttl_s else int(self._unix_time())) + grant.postdating_s
        expires = min(filter(None, (ttl_s and now + ttl_s, not_after)), default=0)
        # The token must be after the horizon when it arrives, even if that moves meanwhile, or clocks differ.
        horizon = max([self._horizon, *(each.created for each in self._revoked()[: -(REVOKED_KEPT // 2)])])
        token = StoredToken(digest, name, role, max(now, horizon + 1), expires, False, session)
        if session:
            kept = [each for each in self._sessions.values() if self.state(each) == "valid"]
            self._sessions = {each.digest: each for each in [*kept, token][-SESSIONS_MAX:]}
            if expires == self.granted_until(grant):
                self.grants.tokens[digest] = grant
            done(None)
            return
        self._merge(TokenTable())
        is_known = digest in self._tokens or shortened(digest) in self._tokens
        if is_known or any(each.name == name and self.state(each) == "valid" for each in self.all()):
            raise ServiceError(Code.EXIST, f"an API token named {name} exists: choose another name, or revoke it first")
        if sum(not each.revoked for each in self._tokens.values()) >= API_TOKENS_MAX:
            raise ServiceError(
                Code.NO_RESOURCES,
                f"too many API tokens: the limit is {API_TOKENS_MAX}; revoke those that are unused or have expired",
            )
        if parent:
            self.derived.learn(creation(digest, parent))
        if expires == self.granted_until(grant):
            self.grants.tokens[digest] = grant
            self.grants.follow(self.clock)
        self._change([token], [], done)

    def revoke_ticket(self, ident: str, done: Done) -> None:
        """Record the revocation of a join ticket, or of "all", for issuers that are absent."""
        self._change([], [self._ticket_revocation(ident)], done)

    def record_ended_tickets(self, idents: list[str]) -> None:
        """Have all nodes remember that tickets of this node have ended, in case its disk is rolled back."""
        if idents:
            self._change([], [self._ticket_revocation(ident) for ident in idents], lambda error: None)

    def _ticket_revocation(self, ident: str) -> Fact:
        # The time keeps the number ahead of revocations that this node has missed.
        serial = max(self.derived.serial + 1, int(self._unix_time()))
        return ticket_revocation(ident, serial)

    def note_login_ticket(self, login: str, ident: str, ttl_s: int) -> None:
        """Remember a ticket that another node has issued to a web login, so that it is revoked with the login."""
        now = self._host.now
        self._login_tickets = {key: ticket for key, ticket in self._login_tickets.items() if now < ticket.deadline}
        self._login_tickets[ident] = _LoginTicket(login, now + DRIFT * ttl_s + SKEW_S)

    def revoke(self, name: str, done: Done, *, descendants: bool = True) -> None:
        """Revoke the API token `name`, and call `done` once all members have received the revocation.

        With `descendants`, the tokens that it has created end too, even those that only an absent node knows.
        Raise ServiceError if no token has that name.
        """
        # Tokens can share a name, for example if the name was reused after a token expired.
        revoked = [replace(each, revoked=True) for each in self.all() if each.name == name]
        if not revoked:
            raise ServiceError(Code.NOT_EXIST, f"there is no API token named {name}: see totemctl token list")
        self._sessions = {digest: each for digest, each in self._sessions.items() if each.name != name}
        facts = []
        if descendants:
            facts += [descendants_revocation(token.digest) for token in self.named(name)]
        for ident, ticket in list(self._login_tickets.items()):
            if ticket.login == name:
                facts.append(self._ticket_revocation(ident))
                del self._login_tickets[ident]
        self._change([token for token in revoked if not token.session], facts, done)

    def log_use(self, text: str) -> None:
        """Write the audit line `text` to the daemon's log. It describes a change made to, or with, an API token."""
        self._host.log("notice", printable(text))

    def watch(self, digest: bytes, close: Callable[[str], None]) -> None:
        """Register the callback `close`, to be called with the reason when an API token is revoked or expires.

        `digest` is the hash of the token's secret.
        """
        self._users[close] = digest
        self._check_users()

    def unwatch(self, close: Callable[[str], None]) -> None:
        """Cancel the callback `close`, which `watch` registered for an API token's revocation or expiry."""
        self._users.pop(close, None)

    def _check_users(self) -> None:
        for close, digest in list(self._users.items()):
            try:
                self.verify(digest)
            except ServiceError as error:
                self.unwatch(close)
                close(str(error))
        if self._users:
            self._host.set_timer("expiry", EXPIRY_CHECK_S, self._check_users)

    # Replication

    def _change(self, tokens: list[StoredToken], facts: list[Fact], done: Done) -> None:
        def stored(error: str | None) -> None:
            self._unsaved.discard(done)
            if error is not None and self._waiting.pop(done, None) is not None:
                done(
                    ServiceError(
                        Code.FAILED_OPERATION, f"the API token change is in effect, but was not saved: {error}"
                    )
                )
            self._finish_changes()

        self._merge(TokenTable(tuple(tokens), tuple(facts)))
        self._waiting[done] = {*tokens, *facts}
        self._unsaved.add(done)
        self._host.set_timer("replication", REPLICATION_TIMEOUT_S, self._time_out)
        self._save(stored)
        self._unsent = True
        self.retry_pending()

    def _finish_changes(self) -> None:
        for done in [done for done, entries in self._waiting.items() if not entries and done not in self._unsaved]:
            del self._waiting[done]
            done(None)

    def _time_out(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for done in waiting:
            if done in self._unsaved:
                text = "the API token change is in effect on this node, but is still being written to this node's disk"
            else:
                text = "the API token change is in effect on this node, but has not reached the other nodes yet"
            done(ServiceError(Code.TIMEOUT, f"{text}: see totemctl why"))

    def _merge(self, table: TokenTable) -> bool:
        """Merge `table` into this node's list of API tokens, and return whether the list changed.

        Also drop the tokens that expired long ago.
        """
        before, horizon, facts = self._tokens, self._horizon, self.derived.facts()
        self._add(table)
        self._ages.keep_only(self._tokens)
        self._revoke_outlived()
        self._delete_expired()
        self._revoke_descendants()
        self._check_users()
        self.on_merged()
        return self._tokens != before or self._horizon != horizon or self.derived.facts() != facts

    def _add(self, table: TokenTable) -> None:
        """Take over what a table has that this node lacks."""
        merged, horizon = dict(self._tokens), self._horizon
        # Partitions may each have created tokens up to the limit.
        room = 2 * API_TOKENS_MAX + REVOKED_KEPT - len(merged)
        self._learn(table)
        for entry in table.tokens:
            known = merged.get(entry.digest)
            if known is not None:
                if entry.revoked and not known.revoked:
                    # The list keeps revoked tokens in the order of their revocation.
                    merged[entry.digest] = replace(merged.pop(entry.digest), revoked=True)
            elif room > 0 and (entry.created > horizon or not horizon):
                merged[entry.digest], room = entry, room - 1
            elif room > 0 and not entry.revoked and self.state(entry) == "valid":
                # The sender missed the revocation, and must be told.
                merged[entry.digest], room, self._unsent = replace(entry, revoked=True), room - 1, True
                self._host.log("notice", f"API token {entry.name} is too old to be new here, so it counts as revoked")
        self._tokens = merged

    def _learn(self, table: TokenTable) -> None:
        """Take over a table's horizon and facts."""
        self._horizon = max(self._horizon, table.horizon)
        for fact in table.facts:
            self.derived.learn(fact)

    def _revoke_descendants(self) -> None:
        unrevoked = [token.digest for token in self._tokens.values() if not token.revoked]
        for digest in self.derived.revoked_descendants(unrevoked):
            token = self._tokens.pop(digest)
            self._tokens[digest] = replace(token, revoked=True)
            self._unsent = True
            self._host.log("notice", f"API token {token.name} is revoked with the token that created it")
        self.derived.keep_only(self._tokens)

    def _expiring(self) -> list[StoredToken]:
        return [token for token in self._tokens.values() if token.expires and not token.revoked]

    def _lifetime_left_s(self, token: StoredToken) -> float:
        """Return the time until this daemon has seen a token's whole lifetime pass; negative once it has."""
        return DRIFT * max(0, token.expires - token.created) - self._age_s(token)

    def _age_s(self, token: StoredToken) -> float:
        return self._ages.see(token.digest, self._host.now, self.derived.seen_s(token.digest))

    def _store_age(self, token: StoredToken) -> None:
        age_s = self._age_s(token)
        by_date_s = self._unix_time() - token.created - (self.expiry(token) - token.expires)
        if must_store_age(age_s, self.derived.seen_s(token.digest), by_date_s, token.expires - token.created):
            self.derived.learn(seen_age(token.digest, int(age_s)))

    def _revoke_outlived(self) -> None:
        """End the tokens that outlive their lifetime, because the clock was ahead at their creation."""
        # `create` may have moved `created` to just after one of these, which hides the lifetime.
        revoked = self._revoked()
        moved_to = {token.created + 1 for token in revoked} if len(revoked) > REVOKED_KEPT // 2 else set()
        waits_s = []
        for token in self._expiring():
            left_s = self._lifetime_left_s(token) + SKEW_S
            if token.created in moved_to or token.created <= self._horizon + 1:
                continue
            if left_s > 0:
                self._store_age(token)
                waits_s.append(min(left_s, storing_interval_s(token.expires - token.created)))
            elif self.state(token) == "valid":
                self._tokens[token.digest] = replace(self._tokens.pop(token.digest), revoked=True)
                self._unsent = True
                self._host.log(
                    "notice", f"API token {token.name} is revoked: its lifetime has passed, whatever the date"
                )
            else:
                # The clock may yet be set back, also while the daemon is down.
                if self.derived.seen_s(token.digest) < DRIFT * (token.expires - token.created) + SKEW_S:
                    self.derived.learn(seen_age(token.digest, ceil(self._age_s(token))))
                waits_s.append(SKEW_S / 2)
        if waits_s:
            self._host.set_timer("lifetimes", max(EXPIRY_CHECK_S, min(waits_s)), self._check_lifetimes)

    def _check_lifetimes(self) -> None:
        if self._merge(TokenTable()):
            self._save(self._log_failure)
            self.retry_pending()

    def _delete_expired(self) -> None:
        """Delete the tokens that cannot work again, or whose room is needed. Only the horizon ends revoked ones."""
        oldest = self._unix_time() - EXPIRED_KEPT_S
        count = len(self._tokens) - len(self._revoked())
        deleted = set(self._deleted)
        for token in sorted(self._expiring(), key=self.expiry):
            if self.expiry(token) >= oldest:
                break
            if token.digest not in deleted:
                if self._lifetime_left_s(token) > -EXPIRED_KEPT_S and count < API_TOKENS_MAX:
                    continue
                self._deleted.append(token.digest)
                self._host.log("info", f"deleted the expired API token {token.name}")
            del self._tokens[token.digest]
            count -= 1

    def _revoked(self) -> list[StoredToken]:
        return [each for each in self._tokens.values() if each.revoked]

    def _drop_old_revocations(self) -> None:
        for token in self._revoked()[:-REVOKED_KEPT]:
            self._horizon = max(self._horizon, token.created, 1)
            del self._tokens[token.digest]

    def membership_changed(self, change: RingMembership) -> None:
        """Schedule a multicast of this node's API tokens, so that all members of a new ring learn them."""
        # A crash may have interrupted the migration.
        self.migrate()
        self._unsent |= change.kind is MembershipKind.REGULAR and bool(
            self._tokens or self._horizon or self.derived.serial
        )

    def retry_pending(self) -> None:
        """Multicast this node's list of API tokens, if it is waiting to be sent and the ring has synchronized."""
        if self._unsent and not self._host.sync_in_progress:
            encode = encode_table if self._releases.all_daemons_have(SINCE) else encode_format_1
            body = encode(self._table())
            header = encode_service_header(ServiceId.API_TOKENS, TABLE_FUNCTION, SERVICE_HEADER_SIZE + len(body))
            self._unsent = not self._host.multicast(header + body, safe=True)

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Merge a member's list of API tokens into the local list. Raise BadPacket if the message is malformed."""
        if function != TABLE_FUNCTION:
            raise BadPacket(
                "tokens function unknown",
                f"node {sender} sent unknown message type {function} to the API token service",
            )
        table = decode_any_table(message[SERVICE_HEADER_SIZE:])
        changed = self._merge(table)
        # A revocation is kept until it has been sent.
        if not self._unsent:
            self._drop_old_revocations()
        if changed:
            self._save(self._log_failure)
            self.retry_pending()
        for entries in self._waiting.values():
            # Format 1 gives a revoked on-call token with its whole digest another role.
            oncall = (replace(token, role="oncall") for token in table.tokens if token.revoked)
            entries.difference_update(table.tokens, table.facts, oncall)
        self._finish_changes()

    # The state file

    def migrate(self) -> None:
        """Store the table in the current format, if the committed cluster version allows that."""
        if self._has_format_1_tokens and self._is_migrated():
            self._save(self._log_failure)

    def _save(self, stored: Callable[[str | None], None]) -> None:
        def stored_in_current_format(error: str | None) -> None:
            if error is None and self._has_format_1_tokens:
                # A daemon that went back would accept the tokens there, even after their revocation.
                self._has_format_1_tokens = False
                self._host.persist(old_file, state_file_content(self._cluster, b""), self._log_failure)
            stored(error)

        old_file = format_1_file_name(self._host.nodeid)
        content = state_file_content(self._cluster, self.table())
        if self._is_migrated():
            self._host.persist(state_file_name(self._host.nodeid), content, stored_in_current_format)
        else:
            self._has_format_1_tokens = True
            self._host.persist(old_file, content, stored)

    def _log_failure(self, error: str | None) -> None:
        if error is not None:
            self._host.log("err", f"cannot save the API tokens: {error}")

    def _load(self) -> None:
        current = self._read(state_file_name(self._host.nodeid))
        old = self._read(format_1_file_name(self._host.nodeid)) or TokenTable()
        self._has_current_file = current is not None
        self._has_format_1_tokens = old != TokenTable()
        table = current or old
        self._tokens = {token.digest: token for token in table.tokens}
        self._learn(table)
        if current is not None:
            # A daemon that went back after the commit stores its changes in the old file.
            self._add(old)

    def _read(self, file: str) -> TokenTable | None:
        try:
            if (content := self._host.load(file)) is not None:
                return decode_any_table(table_in_state_file(self._cluster, content))
        except (BadPacket, MachineError) as error:
            self._host.log("warning", f"ignoring the saved API tokens in {file}: {error}")
        return None
