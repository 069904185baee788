"""Handles the requests that local clients send to totemd-files, as specified in protocol/, chapter "Files".

Each request runs with its user's permissions and gets one reply. A client may have several requests in flight.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import asdict
from functools import partial
from typing import Any, Final

import trio

from totemd.client.api_tokens import ApiToken
from totemd.files.core.entry import PRIVATE, split
from totemd.files.core.errors import FileError, NotCurrent
from totemd.files.core.kept_marks import KEEPS_GROUPS, with_flag
from totemd.files.core.messages import INCARNATION_BYTES
from totemd.files.core.operations import (
    GROUPS_MAX,
    NAME_MAX,
    STEPS_MAX,
    Change,
    RemoveReplica,
    SetLimits,
    Withdraw,
)
from totemd.files.core.pending import Writer
from totemd.files.core.rights import AUTHOR_PREFIX, TOKEN_AUTHOR, Caller, allowed, targets_of
from totemd.files.core.round import REASONS
from totemd.files.core.state import OUTCOMES_MAX, Outcome
from totemd.files.core.steps import Put, SetRights, Step
from totemd.files.core.survey import ERROR_CHARS_MAX, MOUNT_PATH_MAX, MOUNT_STATES, Mount
from totemd.files.rescued import RESCUED
from totemd.files.reserved import MOUNT_ROLE, RUNNER_ROLE
from totemd.files.store import verification
from totemd.files.store.admission import Hello, Hooks, check_quotas_step, check_token_step
from totemd.files.store.arguments import (
    CALLER,
    NUMBER,
    STEPS,
    TEXT,
    TIMEOUT,
    step_from,
)
from totemd.files.store.callers import check_role, follow_token, token_caller
from totemd.files.store.history_requests import HISTORY_REQUESTS
from totemd.files.store.locks.requests import CANDIDATE_PRESENT, LOCK_REQUESTS, LockRequests
from totemd.files.store.locks.waits import LockWaits
from totemd.files.store.outbox import Outbox, Subscription
from totemd.files.store.reads.freshness import WITHOUT_LEASE
from totemd.files.store.reads.past_requests import PAST_REQUEST, PastRequests
from totemd.files.store.reads.requests import READ_REQUESTS, subtree_scope
from totemd.files.store.reads.requests import entry_map as entry_map
from totemd.files.store.receipts import LostWrite, Receipts, lost_write
from totemd.files.store.requests import PART_BYTES, STALE, Answer, Later, Request, optional
from totemd.files.store.secrets.marking import (
    Marking,
    Wishes,
    is_plain_write,
    names_mark,
    sets_group,
    with_marked_groups,
)
from totemd.files.store.store import FileStore
from totemd.files.store.watching import RecentEvents, Watcher, event_map
from totemd.files.store.web_access import WEB_CERTIFICATE, WebRequests
from totemd.ipc.native.arguments import (
    BOOLEAN,
    BYTES,
    Argument,
    Arguments,
    BadRequest,
    check_arguments,
    integer,
    shown,
    suggestion,
)
from totemd.record import replace
from totemd.services.api_roles import request_denial
from totemd.services.history.event import EventKind
from totemd.wire.epochs import REQUESTED_MAX

SUBSCRIPTIONS_MAX: Final = 1000
"""Maximum number of subscriptions to file change events that one client may have."""

USER_SUBSCRIPTIONS_MAX: Final = 2000
"""Maximum number of subscriptions to file change events for all clients of one non-root user together."""

USERS_SUBSCRIPTIONS_MAX: Final = 10_000
"""The same for all non-root users together."""

READ_FEATURES: Final = "consistent_reads", "read_tree", "leased_files", "conditions"
"""Listed in the hello. Release 0.6 reads this; it goes with the next release."""

CLOSING_S: Final = 1.0
"""How long a question about a lost write waits for the end of the write's connection."""

CHANGE: Final = "files_change"
"""The protocol name of the client request that writes, renames or removes files."""

WATCH: Final = "files_watch"

_ENCRYPTION_ADVICE: Final = "turn on totem.secauth (the knet transport also accepts totem.crypto_cipher)"

_TOKEN_REFUSAL: Final = (
    "{}. An API token may have been revoked meanwhile, so it cannot read files here: "
    "ask another node, or run totemctl with --stale on this one"
)

type Reply = Callable[[Answer | FileError | BadRequest], None]
type Resume = Callable[[Callable[[], None]], None]


class Interface(LockRequests, PastRequests, WebRequests):
    """Answers the file, lock and administration requests of one client connection to totemd-files."""

    def __init__(
        self,
        store: FileStore,
        caller: Caller,
        session: int,
        outbox: Outbox,
        recent: RecentEvents,
        later: Later,
        share: AbstractAsyncContextManager[object],
        waits: LockWaits,
        receipts: Receipts,
        hooks: Hooks,
        hello: Hello,
    ) -> None:
        """Set up the request handler for one client connection.

        - `session` is the connection's number, unique on this node.
        - `later` is a function that starts a background task. The task may outlive the connection.
        - `share` is a semaphore that limits how many writes are in flight.
        """
        super().__init__(store, with_marked_groups(caller), session, later, share, waits)
        self._hooks = hooks
        self._hello = hello
        self._role = hello.role
        self._writer = Writer(session, is_urgent=caller.is_root and hello.role == RUNNER_ROLE)
        self._receipts = receipts
        self._outbox = outbox
        self._recent = recent
        self._has_ended = False
        self._watched: dict[int, Subscription] = {}
        self._unbegun: set[int] = set()
        """The ids of the watch requests that have not been answered or cancelled yet."""
        self.tasks: trio.Nursery | None = None
        """The trio nursery that runs this client connection's tasks. Cancelling it closes the connection.

        It is set to None when the client tries to authenticate, so that there can be only one attempt.
        """

    @property
    def caller(self) -> Caller:
        """The user as whom this client acts."""
        return self._caller

    def ended(self) -> None:
        """Cancel a client's file watches after it has disconnected.

        The client's cluster locks are not released here. They stay held until they time out.
        """
        for subscription in self._watched.values():
            self._recent.remove(subscription)
        self._watched.clear()
        self._has_ended = True
        self._store.forget_reads(self._session)
        self._store.forget_writes(self._session)
        self._store.subtrees.forget((self._caller.user, self._session))

    def answer(self, request: Request, given: Mapping[Any, object], ident: int) -> Answer | Awaitable[Answer]:
        """Validate and handle a client's request. Return the reply, or an awaitable if the request may have to wait.

        Raise FileError or BadRequest if the request is rejected.
        """
        arguments = self._check(request, given)
        if self._is_checked(request, arguments):
            return self._read_later(request, arguments, ident)
        return request.handle(self, arguments, ident)

    async def _read_later(self, request: Request, arguments: Arguments, ident: int) -> Answer:
        mark = await self._await_freshness(arguments)
        value = request.handle(self, arguments, ident)
        return self._marked(value if isinstance(value, Mapping) else await value, mark)

    def _marked(self, answer: Answer, reason: str) -> Answer:
        return {**answer, "stale": reason, "why": self._store.freshness.explain(reason)} if reason else answer

    @property
    def _may_be_revoked(self) -> bool:
        """Whether the client has an API token that other nodes can revoke. A web login's exists only on this node."""
        return self._token is not None and not self._token.session

    def _is_checked(self, request: Request, arguments: Arguments) -> bool:
        """Return whether a request needs the quorum lease."""
        return request.is_read and (arguments["stale"] is not None or self._may_be_revoked)

    async def _await_freshness(self, arguments: Arguments) -> str:
        """Return why the reply to a read is stale, or "". Raise FileError if the client may not have it."""
        freshness = self._store.freshness
        reason = ""
        if not freshness.is_certain(needs_replica=True):
            if self._may_be_revoked and (reason := await freshness.obstacle(needs_replica=False)):
                return self._judge(arguments, reason)
            if arguments["stale"] is not None:
                reason = await freshness.obstacle(needs_replica=True)
        return self._judge(arguments, reason)

    def _judge(self, arguments: Arguments, reason: str) -> str:
        """Return `reason`, or raise FileError if it rules out the read."""
        text = self._store.freshness.explain(reason) if reason else ""
        if self._may_be_revoked and reason in WITHOUT_LEASE:
            raise FileError("no_quorum", _TOKEN_REFUSAL.format(text))
        if reason and arguments["stale"] is False:
            raise NotCurrent(text)
        return reason

    def _check(self, request: Request, given: Mapping[Any, object]) -> Arguments:
        arguments = check_arguments(request.name, request.arguments, given)
        if self._token is not None:
            check_role(self._token, request.name)
        if request.for_root and not self._caller.is_root:
            raise FileError("access", f"permission denied for the request {request.name}: only root may do this")
        if self._hello.checks_by_default and request.is_read and arguments["stale"] is None:
            # A watch shows no data, and a consistent read has a stronger check.
            arguments["stale"] = None if request.name == WATCH or arguments.get("consistent") else False
        return arguments

    def answer_at_once(
        self,
        request: Request,
        given: Mapping[Any, object],
        ident: int,
        reply: Reply,
        resume: Resume,
        start: Later,
    ) -> None:
        """Handle a request that usually needs no task.

        A read that has to wait is passed to `resume` when it can go on. `start` starts a task of the connection.
        """
        try:
            arguments = self._check(request, given)
        except (FileError, BadRequest) as refusal:
            reply(refusal)
            return
        if request.name == WATCH:
            self._unbegun.add(ident)
            reply = partial(self._reply_to_watch, ident, reply)
        if self._is_checked(request, arguments) and not self._store.freshness.is_certain(needs_replica=True):
            start(partial(self._answer_when_fresh, request, arguments, ident, reply, resume))
        else:
            self._answer_when_committed(request, arguments, ident, reply, resume, "")

    def _reply_to_watch(self, ident: int, reply: Reply, value: Answer | FileError | BadRequest) -> None:
        self._unbegun.discard(ident)
        reply(value)

    async def _answer_when_fresh(
        self, request: Request, arguments: Arguments, ident: int, reply: Reply, resume: Resume
    ) -> None:
        try:
            mark = await self._await_freshness(arguments)
        except FileError as refusal:
            reply(refusal)
        else:
            resume(partial(self._answer_when_committed, request, arguments, ident, reply, resume, mark))

    def _answer_when_committed(
        self, request: Request, arguments: Arguments, ident: int, reply: Reply, resume: Resume, mark: str
    ) -> None:
        try:
            timeout_s = arguments["timeout_s"] if arguments.get("consistent") else None
            may_wait = timeout_s is not None or not (mark or self._store.view.is_current)
            if may_wait and request.scope is not None and (scope := request.scope(arguments)) is not None:

                def ready(failure: FileError | None) -> None:
                    if failure is None:
                        resume(partial(self._answer_after_wait, request, arguments, ident, reply))
                    elif not self._has_ended:
                        reply(failure)

                if self._store.delay_read(self._session, scope, timeout_s, ready):
                    return
        except (FileError, BadRequest) as refusal:
            reply(refusal)
        else:
            self._answer(request, arguments, ident, reply, mark)

    def _answer_after_wait(self, request: Request, arguments: Arguments, ident: int, reply: Reply) -> None:
        """A plain read's wait for a commit also ends when quorum is lost."""
        mark = ""
        if self._is_checked(request, arguments) and not self._has_ended:
            reason = self._store.freshness.known_obstacle(needs_replica=arguments["stale"] is not None)
            try:
                mark = self._judge(arguments, reason)
            except FileError as refusal:
                reply(refusal)
                return
        self._answer(request, arguments, ident, reply, mark)

    def _answer(self, request: Request, arguments: Arguments, ident: int, reply: Reply, mark: str) -> None:
        if self._has_ended:
            return
        try:
            value = request.handle(self, arguments, ident)
        except (FileError, BadRequest) as error:
            reply(error)
        else:
            assert isinstance(value, dict)
            reply(self._marked(value, mark))

    async def authenticate(self, given: Arguments, ident: int) -> Answer:
        """Log this connection in with an API token. Permissions then follow the token's role, not the Unix user."""
        store, tasks, self.tasks = self._store, self.tasks, None
        if tasks is None:
            raise BadRequest("a connection can authenticate only once: open a new connection")
        if self._watched:
            raise BadRequest("cannot authenticate a connection that already watches a path: open a new connection")
        token = await tasks.start(
            follow_token, store.socket, store.readiness, given["secret"], tasks.cancel_scope.cancel
        )
        assert isinstance(token, ApiToken)
        self._token = token
        self._caller = with_marked_groups(token_caller(token))
        self._writer = Writer(self._session)
        return asdict(token)

    # Status

    def status(self, given: Arguments, ident: int) -> Answer:
        """Return the status of the file system and its replicas."""
        store, replica = self._store, self._store.replica
        state, tree = store.state, store.state.tree
        reason = "apart" if replica is None else replica.reason
        here = set() if replica is None else {nodeid for nodeid, _ in replica.members}
        # A node whose disk was replaced is present, but its old replica is not.
        present = () if replica is None else replica.present
        replicas = [
            {
                "nodeid": copy.nodeid,
                "name": store.listed_names.get(copy.nodeid, copy.name),
                "here": copy.nodeid in here and ident in present,
                "damaged": replica is not None and ident in replica.damaged,
            }
            for ident, copy in state.copies.items()
        ]
        limits, (entries, size_bytes) = tree.limits, store.view.tree.usage()
        is_behind = replica is not None and (replica.behind or (reason == "" and store.view.is_far_behind))
        return {
            "nodeid": store.nodeid,
            "writable": reason == "" and not is_behind,
            "reason": reason,
            "text": REASONS[reason] if replica is None else replica.reason_text,
            "behind": is_behind,
            "damaged": store.disk.lost_up_to > 0 if replica is None else replica.is_damaged,
            "version": store.view.version,
            "applied": state.version,
            "committed": 0 if replica is None else replica.committed,
            "copies": sorted(replicas, key=lambda copy: (copy["nodeid"], copy["name"])),
            "entries": entries,
            "bytes": size_bytes,
            "limits": {"file_bytes": limits.file_bytes, "total_bytes": limits.total_bytes, "entries": limits.entries},
            "disk_error": store.disk.error,
            "disk_write_s": round(store.disk.write_s, 6),
            "sealed": store.sealed,
            "exposes_secrets": not store.sealed and store.disk.secret_paths.has_confidential_file(store.view.tree),
            "quotas_damaged": state.quotas.is_damaged(tree),
            "locks": len(state.locks),
            "witness": "" if replica is None else replica.witness.status,
            "release": "" if replica is None or reason else str(replica.release),
            "outdated": [] if replica is None else list(replica.outdated.values()),
        }

    def survey(self, given: Arguments, ident: int) -> Answer:
        """Return the last known health of each node's file replica and disk.

        Also ask the nodes for fresh reports, without waiting for them. A later call returns those.
        """
        return self._store.survey(routine=given["routine"])

    def mounted(self, given: Arguments, ident: int) -> Answer:
        """Record what the supervisor of a local mount has found, for the health reports."""
        if given["state"] not in MOUNT_STATES or len(given["path"]) > MOUNT_PATH_MAX:
            raise FileError("invalid", f"expected a path and one of the states {', '.join(MOUNT_STATES)}")
        mount = Mount(given["path"], given["state"], given["unit"], given["error"][:ERROR_CHARS_MAX])
        self._store.mounts.heard(mount, trio.current_time())
        return {}

    # Changing

    async def change(self, given: Arguments, ident: int) -> Answer:
        """Apply a client's file operations as one transaction on all replicas.

        The reply has the transaction's id and the file system's new version number.
        """
        number, outcome = await self._commit(
            self._parse_change(given), given["timeout_s"], numbered=partial(self._add_receipt, ident)
        )
        return self._change_reply(number, outcome)

    def change_on_fast_path(
        self, given: Mapping[Any, object], ident: int, answer: Callable[[Answer | FileError], None]
    ) -> bool:
        """Try to submit a privileged client's file transaction directly, without starting a trio task.

        The callback `answer` receives the reply. If the result is False, nothing was submitted, and the caller must use
        the normal request handler.
        """
        # Avoiding the task halves the processing time.
        if not self._caller.is_root or self._token is not None:
            return False

        def tell(number: int, outcome: Outcome) -> None:
            if audited and outcome.code in ("", "open"):
                self._spawn(partial(self._record, audited, is_certain=not outcome.code))
            try:
                self._store.check(number, outcome)
            except FileError as error:
                answer(error)
            else:
                answer(self._change_reply(number, outcome))

        try:
            arguments = check_arguments(CHANGE, REQUESTS[CHANGE].arguments, given)
            change = self._parse_change(arguments)
            audited = self._audit_record(change)
            self._store.begin(
                change,
                arguments["timeout_s"],
                tell,
                partial(self._add_receipt, ident),
                self._writer,
            )
        except FileError, BadRequest:
            return False
        return True

    def _add_receipt(self, ident: int, number: int) -> None:
        state, replica = self._store.state, self._store.replica
        assert replica is not None
        # Each operation that is not committed yet has taken at least one version.
        count = max(0, state.count - max(0, state.version - replica.committed))
        self._receipts.add(self._session, ident, replica.identity.life, number, count)

    def _change_reply(self, number: int, outcome: Outcome) -> Answer:
        return {"version": outcome.version, "name": self._store.name_of(number)}

    def _parse_change(self, given: Arguments) -> Change:
        caller = with_marked_groups(given["caller"]) if given["caller"] else self._caller
        steps = tuple(step_from(step, number) for number, step in enumerate(given["steps"], 1))
        if caller is not self._caller and not self._caller.is_root and not (caller.is_root and self._may_steer(steps)):
            raise FileError("access", "only root can change files on behalf of another user")
        for step in steps:
            if self._token is not None:
                check_token_step(self._store.state.tree, step)
            check_quotas_step(self._store.state.tree, step, caller, is_mount=self._role == MOUNT_ROLE)
            if isinstance(step, Put) and step.lock and not self._may_use(step.lock):
                raise FileError("access", f"{caller.user} may bind files only to locks that begin with {caller.user}/")
        first = steps[0]
        wishes = {index: step["secret"] for index, step in enumerate(given["steps"]) if step.get("secret") is not None}
        only_marks = False
        if wishes or not is_plain_write(self._store.state.tree, steps, self._store.copies):
            changes_group = any(map(sets_group, steps))
            if changes_group and not all(wishes.values()):
                raise FileError("invalid", "end the secrecy of a file and change a group in separate changes")
            steps = self._with_marks(steps, wishes, caller)
            only_marks = not changes_group and any(map(sets_group, steps))
        steps = tuple(self._private_step(step) if self._is_private(step) else step for step in steps)
        replica = self._store.replica
        if self._token is not None or not (caller.is_root and self._role == RUNNER_ROLE):
            may_add = len(steps) < STEPS_MAX
            steps = self._hooks.admit(self._store.state, steps, is_token=self._token is not None, may_add_check=may_add)
        if replica is not None and not replica.behind:
            # Check locally first, so that a caller without permission cannot put load on the other replicas.
            try:
                allowed(caller, self._store.state.tree, first)
            except FileError:
                # The refusal must not rest on an uncommitted change.
                allowed(caller, self._store.view.tree, first)
        change = Change(steps, Caller(caller.user, (*caller.groups[: GROUPS_MAX - 1], self._author(caller))))
        return with_flag(change, KEEPS_GROUPS) if only_marks else change

    def _with_marks(self, steps: tuple[Step, ...], wishes: Wishes, caller: Caller) -> tuple[Step, ...]:
        store = self._store
        tree = store.state.tree
        may_mark = self._caller.is_root or self._may_read_secrets
        if not may_mark and (wishes or any(map(names_mark, steps))):
            raise FileError("access", f"{self._caller.user} may not change whether a file is secret")
        # The mount only passes on the attribute of a secret that exists already.
        is_mount = self._role == MOUNT_ROLE
        obstacle = self._obstacle_to_secrets() if wishes and not is_mount else ""
        is_token = self._token is not None
        marking = Marking(tree, caller, store.copies, is_token=is_token, obstacle=obstacle, is_mount=is_mount)
        return marking.rewrite(steps, wishes)

    def _obstacle_to_secrets(self) -> str:
        store = self._store
        if store.replica is None:
            raise FileError("no_quorum", REASONS["apart"])
        if not store.sealed:
            return f"secrets need an encrypted ring: {_ENCRYPTION_ADVICE}"
        return ""

    def _may_steer(self, steps: tuple[Step, ...]) -> bool:
        if self._token is None or request_denial(self._token.name, self._token.role, "service_steer"):
            return False
        return self._hooks.only_steers(self._store.state.tree, steps)

    def _author(self, caller: Caller) -> str:
        who = caller.user
        if self._token is not None:
            who = TOKEN_AUTHOR + self._token.name
        elif self._role == MOUNT_ROLE and caller is self._caller:
            # The mount checks permissions itself when it saves a file, which several users may have written.
            who = "the mount"
        nodeid = self._store.nodeid
        return f"{AUTHOR_PREFIX}{who} on {self._store.nodes.get(nodeid, f'node {nodeid}')}"[:NAME_MAX]

    def _private_step(self, step: Step) -> Step:
        """Validate a client's file operation on the root-only directory /private, and return it ready for replication.

        Raise FileError if the ring is not encrypted, because /private exists only in encrypted rings.
        """
        if not self._store.sealed:
            raise FileError("not_supported", f"/{PRIVATE} exists only in encrypted rings: {_ENCRYPTION_ADVICE}")
        if isinstance(step, SetRights):
            return replace(step, in_private=True)
        return step

    def _is_private(self, step: Step) -> bool:
        tree = self._store.state.tree
        for place in targets_of(step):
            entry = tree.get(place) if isinstance(place, int) else None
            names = split(place) if isinstance(place, str) else () if entry is None else tree.names_of(entry)
            if names[:1] == (PRIVATE,):
                return True
        return False

    async def barrier(self, given: Arguments, ident: int) -> Answer:
        """Wait until this node has applied every change that was acknowledged on any node before the call."""
        _, outcome = await self._commit(Withdraw(0, "barrier"), given["timeout_s"])
        return {"version": outcome.version}

    async def outcome(self, given: Arguments, ident: int) -> Answer:
        """Tell a client what became of an earlier write that timed out: "done", "refused", "not_done" or "unknown"."""
        if (write := lost_write(given["name"])) is not None:
            return await self._outcome_of_lost(write, given, ident)
        incarnation, _, number = given["name"].partition("-")
        try:
            key = bytes.fromhex(incarnation), int(number)
        except ValueError:
            key = b"", 0
        if len(key[0]) != INCARNATION_BYTES:
            raise BadRequest(
                f"cannot look up the outcome of a file change: {shown(given['name'])} is not a valid change id; "
                "use the id from the change's reply or timeout error"
            )
        await self.barrier(given, ident)
        found = self._store.state.outcome(*key)
        if found is not None:
            return _known_outcome(found)
        # An incarnation's operations are applied in numerical order. If earlier and later ones are known, this one was
        # skipped. Otherwise it may be too old, or still to come.
        is_known = self._store.state.outcome
        before = any(is_known(key[0], key[1] - step) for step in range(1, OUTCOMES_MAX))
        after = any(is_known(key[0], key[1] + step) for step in range(1, OUTCOMES_MAX))
        return _missing_outcome(is_certain=before and after)

    async def _outcome_of_lost(self, write: LostWrite, given: Arguments, ident: int) -> Answer:
        """Look up a write whose client got no reply."""
        # This process may still be reading the old connection.
        with trio.move_on_after(min(given["timeout_s"], CLOSING_S)):
            while write.connection in self._receipts.open_connections and self._receipts.find(write) is None:
                await trio.sleep(CLOSING_S / 50)
        receipt = self._receipts.find(write)
        if receipt is None:
            return _missing_outcome(is_certain=self._receipts.is_complete_for(write))
        # This node sent the operation before the barrier, so it is applied by then or never.
        await self.barrier(given, ident)
        state = self._store.state
        found = state.outcome(receipt.life, receipt.number)
        if found is not None:
            return _known_outcome(found)
        return _missing_outcome(is_certain=state.count - receipt.count < OUTCOMES_MAX)

    # Watching

    def watch(self, given: Arguments, ident: int) -> Answer:
        """Subscribe the client to changes at or below a path.

        If the request gives a file system version number in `since`, first report what has changed after that version.
        """
        if ident in self._watched:
            raise FileError("busy", f"cannot watch the path: another subscription already uses request id {ident}")
        if ident not in self._unbegun:
            raise FileError("invalid", "the watch was cancelled before it began")
        if len(self._watched) >= SUBSCRIPTIONS_MAX:
            raise FileError(
                "busy",
                f"cannot watch the path: this client has reached its limit of {SUBSCRIPTIONS_MAX} subscriptions",
            )
        by_user = self._recent.unprivileged_watchers
        if not self._caller.is_root and by_user.total() >= USERS_SUBSCRIPTIONS_MAX:
            raise FileError(
                "busy",
                f"cannot watch the path: the users of this node have too many subscriptions: "
                f"the limit is {USERS_SUBSCRIPTIONS_MAX}",
            )
        if not self._caller.is_root and by_user[self._caller.user] >= USER_SUBSCRIPTIONS_MAX:
            raise FileError(
                "busy",
                f"cannot watch the path: user {self._caller.user} has too many subscriptions: "
                f"the limit is {USER_SUBSCRIPTIONS_MAX}",
            )
        path = split(given["path"])
        view = self._store.view
        subscription = Subscription(ident, lambda: event_map(view.version, "all", path))
        watcher = Watcher(self._caller, path, self._outbox, subscription)
        watcher.follow_links(view.tree)
        if given["since"] is not None:
            missed = self._recent.since(given["since"])
            if missed is None:
                watcher.start_anew(view.version)
            for known in missed or ():
                watcher.tell(known)
                if known.ends_transaction:
                    watcher.end_transaction()
        self._watched[ident] = subscription
        self._recent.add(subscription, watcher)
        return {"version": view.version}

    def untrack(self, given: Arguments, ident: int) -> Answer:
        """Cancel one of the client's subscriptions to file change events."""
        self._unbegun.discard(given["id"])
        subscription = self._watched.pop(given["id"], None)
        if subscription is not None:
            self._recent.remove(subscription)
            self._outbox.end(subscription)
        return {}

    # Administration

    async def limits(self, given: Arguments, ident: int) -> Answer:
        """Set the file system's maximum file size, total size and number of entries."""
        tree = self._store.state.tree
        present = tree.limits
        if (given["total_bytes"] or tree.bytes) < tree.bytes or (given["entries"] or tree.count) < tree.count:
            text = f"a limit cannot be below the current usage: {tree.bytes} bytes in {tree.count} entries"
            raise FileError("invalid", text)
        names = ("file_bytes", "total_bytes", "entries")
        wanted = (getattr(present, name) if given[name] is None else given[name] for name in names)
        await self._commit(SetLimits(*wanted), given["timeout_s"])
        return {}

    async def forget(self, given: Arguments, ident: int) -> Answer:
        """Remove a node from the list of replicas. Writes then need only a majority of the remaining replicas."""
        replicas = [copy for copy, one in self._store.state.copies.items() if one.nodeid == given["nodeid"]]
        if not replicas:
            raise FileError("not_found", f"node {given['nodeid']} has no replica of the shared files")
        present = () if self._store.replica is None else self._store.replica.present
        if all(copy in present for copy in replicas):
            name = self._store.listed_names.get(given["nodeid"], self._store.state.copies[replicas[0]].name)
            raise FileError(
                "invalid",
                f"only an offline replica can be forgotten, but the replica on {name} is present: "
                "stop totemd-files there first",
            )
        for copy in [copy for copy in replicas if copy not in present]:
            await self._commit(RemoveReplica(copy), given["timeout_s"])
        return {}

    async def force_writable(self, given: Arguments, ident: int) -> Answer:
        """Allow writes again without a majority of replicas, because the operator has declared the offline ones
        lost.
        """
        if self._store.replica is not None:
            self._store.replica.force_writable(trio.current_time(), given["version"])
        return await self.barrier(given, ident)

    async def continue_above(self, given: Arguments, ident: int) -> Answer:
        """Lift the versions and fencing tokens above those of a lost file system, or of a lost state of this one."""
        if self._store.replica is not None:
            self._store.replica.continue_above(given["version"], given["time_ns"], trio.current_time())
        return await self.barrier(given, ident)

    async def verify(self, given: Arguments, ident: int) -> Answer:
        """Make each online replica check its copy of the files for corruption, and return their checksums and
        errors.
        """
        # All replicas check their data as of the same point in the total order.
        store = self._store
        async with self._holding(verification.LOCK, verification.LEASE_MS) as token:
            found = await verification.findings(store, token, given["timeout_s"])
        return {
            "copies": [
                {
                    "nodeid": nodeid,
                    "name": store.nodes.get(nodeid, ""),
                    "version": 0 if one is None else one.version,
                    "digest": "" if one is None else one.digest.hex(),
                    "problem": "no reply in time" if one is None else one.problem,
                    "mended": 0 if one is None else one.mended,
                }
                for nodeid, one in sorted(found.items())
            ]
        }

    def log(self, given: Arguments, ident: int) -> Answer:
        """Return the cluster log, oldest entry first."""
        entries: deque[Answer] = deque()
        size = 0
        for entry in reversed(self._store.notes.log):
            size += 4 * len(entry.text) + 100
            if size > PART_BYTES:
                break
            fields = {"nodeid": entry.nodeid, "time_ns": entry.time_ns, "severity": entry.severity, "text": entry.text}
            entries.appendleft(fields)
        return {"entries": list(entries)}

    def say(self, given: Arguments, ident: int) -> Answer:
        """Append an entry to the cluster log."""
        self._store.notes.say(given["severity"], given["text"])
        return {}

    def rescue_directory(self, given: Arguments, ident: int) -> Answer:
        """Return the local directory in which the FUSE mount saves files that it could not commit to the cluster."""
        return {"directory": str(self._store.disk.path.absolute().parent / RESCUED)}

    async def rescued(self, given: Arguments, ident: int) -> Answer:
        """Handle the FUSE mount's report that it could not write a file to the cluster.

        The report, `given["text"]`, names the file and says where a local copy was saved. It is added to the event
        history and the cluster log.
        """
        await self._store.note_in_history(EventKind.FILE_RESCUED, given["text"])
        self._store.notes.say("error", given["text"])
        return {}

    def values(self, given: Arguments, ident: int) -> Answer:
        """Return the key-value pairs that each node publishes as its status."""
        values = self._store.notes.values()
        return {"nodes": [{"nodeid": nodeid, "values": dict(known)} for nodeid, known in values.items()]}

    def set_value(self, given: Arguments, ident: int) -> Answer:
        """Publish a named status value of this node to the cluster. It disappears when this totemd-files process
        stops.
        """
        self._store.notes.set(given["name"], given["value"])
        return {}


REQUESTS: Final = {
    request.name: request
    for request in (
        Request("authenticate", (Argument("secret", TEXT),), Interface.authenticate, waits=True),
        Request("files_announced", (), Interface.announced),
        Request("files_status", (), Interface.status),
        Request("files_survey", (optional("routine", BOOLEAN, False),), Interface.survey),
        Request(
            "files_mounted",
            (Argument("path", TEXT), Argument("state", TEXT), Argument("unit", BOOLEAN), optional("error", TEXT, "")),
            Interface.mounted,
            for_root=True,
        ),
        *READ_REQUESTS,
        Request(CHANGE, (STEPS, TIMEOUT, CALLER), Interface.change, waits=True),
        Request("files_barrier", (TIMEOUT,), Interface.barrier, waits=True),
        Request("files_outcome", (Argument("name", TEXT), TIMEOUT), Interface.outcome, waits=True),
        Request(
            WATCH,
            (optional("path", TEXT, "/"), optional("since", NUMBER), STALE),
            Interface.watch,
            scope=subtree_scope,
        ),
        Request("untrack", (Argument("id", NUMBER),), Interface.untrack),
        *HISTORY_REQUESTS,
        PAST_REQUEST,
        Request(
            "files_limits",
            (*(optional(name, NUMBER) for name in ("file_bytes", "total_bytes", "entries")), TIMEOUT),
            Interface.limits,
            waits=True,
            for_root=True,
        ),
        Request("files_verify", (TIMEOUT,), Interface.verify, waits=True, for_root=True),
        Request("files_log", (STALE,), Interface.log, for_root=True),
        Request(
            "files_say", (Argument("text", TEXT), optional("severity", TEXT, "notice")), Interface.say, for_root=True
        ),
        Request("files_rescue_directory", (), Interface.rescue_directory, for_root=True),
        Request("files_rescued", (Argument("text", TEXT),), Interface.rescued, waits=True, for_root=True),
        Request("files_values", (), Interface.values, for_root=True),
        Request(
            "files_set_value", (Argument("name", TEXT), optional("value", BYTES)), Interface.set_value, for_root=True
        ),
        Request("files_forget", (Argument("nodeid", NUMBER), TIMEOUT), Interface.forget, waits=True, for_root=True),
        Request(
            "files_go_on",
            (optional("version", integer(0, REQUESTED_MAX), 0), TIMEOUT),
            Interface.force_writable,
            waits=True,
            for_root=True,
        ),
        Request(
            "files_continue",
            (optional("version", integer(0, REQUESTED_MAX), 0), optional("time_ns", NUMBER, 0), TIMEOUT),
            Interface.continue_above,
            waits=True,
            for_root=True,
        ),
        *LOCK_REQUESTS,
        CANDIDATE_PRESENT,
        WEB_CERTIFICATE,
    )
}


def _known_outcome(found: Outcome) -> Answer:
    return {"state": "refused" if found.code else "done", "code": found.code, "version": found.version}


def _missing_outcome(*, is_certain: bool) -> Answer:
    return {"state": "not_done" if is_certain else "unknown", "code": "", "version": 0}


def find_request(name: object) -> Request:
    """Return the definition of the request type with this name. Raise BadRequest if there is none."""
    request = REQUESTS.get(name) if type(name) is str else None
    if request is None:
        raise BadRequest(f"unknown request {shown(name)}{suggestion(name, REQUESTS)}")
    return request
