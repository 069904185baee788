"""Common code for client requests to totemd-files: the definition of a request type, and the handlers' base class."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Final

from totemd.client.api_tokens import ApiToken
from totemd.client.protocol import COMMAND_CLIENT
from totemd.files.core.entry import DIRECTORY, FILE, LINK
from totemd.files.core.errors import FileError
from totemd.files.core.operations import Acquire, Change, Operation, Release
from totemd.files.core.pending import Writer
from totemd.files.core.reads.committed import Scope
from totemd.files.core.rights import Caller, public_path, targets_of
from totemd.files.core.state import Outcome
from totemd.files.core.steps import CheckLock, CheckVersion, Put, Remove, Rename, SetRights, Step
from totemd.files.reserved import MOUNT_ROLE, RUNNER_ROLE
from totemd.files.store.admission import Hello, Hooks
from totemd.files.store.arguments import (
    TEXT,
)
from totemd.files.store.audit import Author, Edit, audit_text
from totemd.files.store.store import FileStore
from totemd.ids import WEB_USER
from totemd.ipc.native.arguments import BOOLEAN, Argument, Arguments
from totemd.record import record
from totemd.services.history.event import EventKind

KINDS: Final = {FILE: "file", DIRECTORY: "directory", LINK: "link"}

PART_BYTES: Final = 512 * 1024
"""The size of one page of a long reply. The client requests the pages one by one."""

PART_ENTRIES: Final = 1000
"""Maximum number of files or locks in one page of a listing. It limits how long building a page blocks other work."""

SECRET_REFUSAL: Final = "only root on a node may read this secret"

type Answer = Mapping[str, object]
type Later = Callable[[Callable[[], Awaitable[None]]], None]


@record
class Request:
    """The definition of one type of client request: its name, arguments and handler (see protocol/, chapter
    "Files").
    """

    name: str
    arguments: tuple[Argument, ...]
    handle: Callable[[Any, Arguments, int], Answer | Awaitable[Answer]]
    waits: bool = False
    """Whether the handler may have to wait, for example for other nodes. Later requests are then answered out of
    order.
    """
    for_root: bool = False
    scope: Callable[[Arguments], Scope | None] | None = None
    """For a read, returns what it depends on; None if it continues an earlier read."""

    @property
    def is_read(self) -> bool:
        """Whether the reply shows files or locks, so that the replica must be current."""
        return bool(self.arguments) and self.arguments[-1] is STALE


def optional(name: str, kind: Any, default: object = None) -> Argument:
    """Return the definition of an optional request argument, with its type and default value."""
    return Argument(name, kind, required=False, default=default)


AFTER: Final = optional("after", TEXT, "")

STALE: Final = optional("stale", BOOLEAN)
"""The last argument of every read. If the replica may be outdated, false refuses the read, and true marks the reply.

The default is false, unless the client's hello turns the check off. Then the read neither waits nor is marked.
"""

_VERBS: Final = {Put: "write", Remove: "delete", Rename: "rename", SetRights: "set the metadata of"}


@record
class AuditRecord:
    """What the history is to say about an operation, once it is committed."""

    kind: str
    author: Author
    what: str
    edits: Sequence[Edit] = ()


def _describe(step: Step) -> str:
    return f"{_VERBS.get(type(step), 'create')} {' to '.join(map(public_path, targets_of(step)))}"


class Handler:
    """Base class for the request handlers of totemd-files. An instance serves one client connection."""

    _hooks: Hooks
    _hello: Hello

    def __init__(
        self, store: FileStore, caller: Caller, session: int, spawn: Later, limiter: AbstractAsyncContextManager[object]
    ) -> None:
        self._store = store
        self._caller = caller
        self._session = session
        self._writer = Writer(session)
        self._spawn = spawn
        self._limiter = limiter
        self._token: ApiToken | None = None
        """The API token with which the client has authenticated."""
        self._may_announce = caller.is_root or caller.user == WEB_USER
        self._is_announced = False

    def announced(self, given: Arguments, ident: int) -> Answer:
        """Only log this client's changes, because the event history already has the operation that they belong to."""
        # The web service is believed, but not the token's holder.
        if not self._may_announce:
            raise FileError("access", f"only root and the user {WEB_USER} may announce an operation")
        self._is_announced = True
        return {}

    def _may_use(self, name: str) -> bool:
        """Return whether the client may use the lock `name`."""
        return self._caller.is_root or self._token is not None or name.startswith(f"{self._caller.user}/")

    @property
    def _may_read_secrets(self) -> bool:
        """Whether the modes alone decide. They do not for clients that act for someone on the network."""
        return self._token is None and self._caller.user != WEB_USER

    def _hand_out_secret(self, data: bytes, ident: int = 0, owner: str = "root") -> None:
        """Call this before a reply gets a secret's content. Raise FileError if the client must not have it."""
        if not self._may_read_secrets:
            raise FileError("access", SECRET_REFUSAL)
        self._store.copies.served(data, ident, owner)

    async def _commit(
        self,
        operation: Operation,
        timeout_s: float,
        *,
        limiter: AbstractAsyncContextManager[object] | None = None,
        numbered: Callable[[int], None] | None = None,
    ) -> tuple[int, Outcome]:
        """Send a client's file or lock operation to all replicas, and wait until a majority has it on disk.

        Return the operation's sequence number and result. Unprivileged clients share a limit on concurrent operations,
        and first wait for a free slot. `limiter` replaces that limit, and `numbered` is as for `FileStore.begin`.
        """
        async with limiter or self._limiter:
            self._check_quota(operation)
            if (audited := self._audit_record(operation)) is None:
                return await self._store.do(operation, timeout_s, numbered, self._writer)
            # A change can be committed even though the request times out or the client disconnects.
            is_possible = True
            is_certain = False
            try:
                result = await self._store.do(operation, timeout_s, numbered, self._writer)
                is_certain = True
                return result
            except FileError as error:
                is_possible = error.code == "open"
                raise
            finally:
                if is_possible:
                    self._spawn(partial(self._record, audited, is_certain=is_certain))

    def _audit_record(self, operation: Operation) -> AuditRecord | None:
        """Describe an operation that is about to be submitted; None if it is not recorded."""
        if self._token is not None:
            return self._token_record(operation, Author(token=self._token.name))
        if not isinstance(operation, Change):
            return None
        hello = self._hello
        if self._caller.is_root and hello.role == RUNNER_ROLE:
            return None
        is_mount = self._caller.is_root and hello.role == MOUNT_ROLE
        edits = self._edits(operation, with_files=is_mount or hello.client == COMMAND_CLIENT)
        if not edits:
            return None
        if is_mount:
            author = Author(user="" if operation.caller.is_root else operation.caller.user)
        else:
            # Other users could name anybody.
            author = Author(user=self._caller.user, login=hello.login if self._caller.is_root else "")
        return AuditRecord(EventKind.USER_CHANGE, author, ", ".join(edit.text for edit in edits), edits)

    def _token_record(self, operation: Operation, author: Author) -> AuditRecord | None:
        """All changes of a token are recorded, except lock renewals and empty transactions."""
        if isinstance(operation, Acquire | Release):
            verb = "request" if isinstance(operation, Acquire) else "release"
            return AuditRecord(EventKind.TOKEN_WRITE, author, f"{verb} lock {operation.name}")
        if not isinstance(operation, Change):
            return None
        steps = [step for step in operation.steps if not isinstance(step, CheckVersion | CheckLock)]
        subjects, others = self._hooks.summarize(steps)
        edits = self._edits(operation, with_files=False)
        texts = [edit.text for edit in edits] or [f"an operation on {subject}" for subject in subjects]
        texts += map(_describe, others)
        kind = EventKind.TOKEN_ACTION if subjects and not others else EventKind.TOKEN_WRITE
        return AuditRecord(kind, author, ", ".join(texts), edits) if texts else None

    def _edits(self, change: Change, *, with_files: bool) -> list[Edit]:
        tree = self._store.state.tree
        is_root = change.caller.is_root
        return self._hooks.edits(tree, change.steps, self._store.nodes, is_root=is_root, with_files=with_files)

    async def _record(self, audited: AuditRecord, *, is_certain: bool) -> None:
        """Add an audit record to the log and the cluster's event history."""
        self._store.log("info", audit_text(audited.author, audited.what, is_certain=is_certain))
        # The announcement of a restore, for example, does not say what it has done to the services.
        if audited.edits or not self._is_announced:
            await self._store.audit.record(
                audited.kind, audited.author, audited.what, audited.edits, is_certain=is_certain
            )

    def _check_quota(self, operation: Operation) -> None:
        """Raise FileError if the operation would exceed a per-user quota. Subclasses override this; the default
        allows all.
        """
