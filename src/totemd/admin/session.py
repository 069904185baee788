"""What an operation gets from its caller: connections with the caller's rights, and outlets for its messages."""

from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import cached_property
from typing import Final, Protocol

from totemd.admin.errors import EXIT_STATUSES, CommandError
from totemd.client import blocking
from totemd.client._blocking_connection import BlockingConnection, connected
from totemd.client._umask import current_umask
from totemd.client.api_tokens import ApiToken, authenticate, token_announce
from totemd.client.errors import Incomplete, Refused, TotemdClientError
from totemd.client.protocol import ClientProtocol
from totemd.client.records import Node
from totemd.client.requests import Request
from totemd.diagnosis.names import names_of, node_label
from totemd.host.container_advice import suited
from totemd.naming import node_name
from totemd.releases import is_too_old
lazy from totemd.client import Files, _plans
lazy from totemd.client.files import TOTEMD_FILES
lazy from totemd.ha.admin.operations import Admin

STALE_WARNING: Final = "this node's data may be outdated: {}"

_SERVICE_RIGHTS: Final = ("service_change", "service_steer")


class Observer(Protocol):
    """Follows an operation, in order to keep its progress and result under the change's id."""

    def changing(self) -> None:
        """An operation that may change something begins."""

    def report(self, progress: str) -> None:
        """The operation has reached a step."""

    def exiting(self, result: object, warnings: list[str]) -> None:
        """The next step ends this node's daemon. Unless it fails, the operation then returns `result`."""


class Session(ExitStack):
    """The context of one operation. Connections are opened on first use, and closed at the end of the `with` block.

    With `token`, they have the rights of that API token. With None, they have those of this process's user.
    """

    def __init__(
        self,
        socket: str | None = None,
        store_socket: str | None = None,
        *,
        token: str | None,
        progress: Callable[[str], None] = lambda text: None,
        on_warning: Callable[[str], None] = lambda text: None,
        observer: Observer | None = None,
    ) -> None:
        super().__init__()
        self.socket, self.store_socket = socket, store_socket
        self.observer = observer
        self.on_progress = progress
        self.warnings: list[str] = []
        self.is_local = token is None
        """Whether the caller is a user of this host. Only then may the operation touch the host's files and units."""
        self.is_patient = False
        """Whether the caller has set no time limit, and waits for as long as a live migration progresses."""
        self.identity: ApiToken | None = None
        """The caller's API token, once a connection is open."""
        self._token = token
        self._has_announced = False
        self._on_warning = on_warning
        self._name = "totemctl" if self.is_local else "totemctl web"

    @property
    def umask(self) -> int:
        """The caller's umask. That of the web service says nothing about the holder of a token."""
        return current_umask() if self.is_local else 0o022

    @cached_property
    def daemon(self) -> blocking.BlockingClient:
        """The connection to totemd."""
        return self.connect()

    def connect(self) -> blocking.BlockingClient:
        """Open a further connection to totemd, for example to follow progress while `daemon` waits for a reply."""
        client = self.enter_context(blocking.connect(self.socket, name=self._name))
        self._log_in(client)
        return client

    @cached_property
    def store(self) -> Files:
        """The client of totemd-files. It connects at its first request.

        It also reads without quorum, for diagnosis and recovery. An operation that shows files calls `check_current`.
        """
        return self.connect_store(blocking.ANSWER_TIMEOUT_S)

    def check_current(self, stale: bool) -> None:
        """Raise NotCurrent if this node's replica may be outdated. With `stale`, warn instead."""
        if reason := self.store._run_plan(_plans.check_current(stale=stale)):
            self.warn(STALE_WARNING.format(reason))

    def connect_store(self, timeout_s: float) -> Files:
        """Return a further client of totemd-files, which waits `timeout_s` for each reply."""

        def connect(within_s: float = timeout_s) -> BlockingConnection:
            with ExitStack() as on_error:
                protocol = ClientProtocol(self._name, TOTEMD_FILES.for_client(checks_reads=False))
                connection = connected(BlockingConnection, self.store_socket, protocol, within_s)
                on_error.callback(connection.close)
                self._log_in(connection)
                if self._has_announced:
                    connection.call(Request("files_announced", {}, lambda _: None))
                on_error.pop_all()
            return connection

        return self.enter_context(Files(connect, timeout_s))

    @cached_property
    def services(self) -> Admin:
        """The client for highly available services. Its results include the failure logs that the caller may read."""
        return Admin(self.daemon, self.store, logs=True, in_shell=self.is_local)

    def announce(self, right: str, text: str) -> None:
        """Have the daemon check that the API token has `right`, and record `text` in the event history.

        That is the operation's only entry, so call this before using the store. Its steps still go to the logs.
        The store records what an operation on services has changed, so `text` stands only for one that changed nothing.
        """
        if self.is_local or self._has_announced:
            return
        if right in _SERVICE_RIGHTS:
            services = self.services
            # This runs before the connections of `services` are closed.
            self.callback(self._announce_if_unchanged, services, right, text)
        else:
            self.ask(token_announce(right, text))
            self._has_announced = True

    def _announce_if_unchanged(self, services: Admin, right: str, text: str) -> None:
        if not (self._has_announced or services.has_written):
            self._has_announced = True
            # The operation's own error says more.
            with suppress(TotemdClientError):
                self.daemon.call(token_announce(right, text))

    def label(self, node: str | None) -> str:
        """Return how messages name the node with this name or id; for None, this one."""
        nodes = self.daemon.nodes()
        try:
            nodeid = self.daemon.welcome.nodeid if node is None else find_node(nodes, node).nodeid
        except CommandError:
            return f"node {node}"
        return node_label(nodeid, names_of(nodes))

    def _log_in(self, connection: BlockingConnection) -> None:
        if self._token is not None:
            self.identity = connection.call(authenticate(self._token))

    def progress(self, text: str) -> None:
        """Report a step of a long operation."""
        if self.observer:
            self.observer.report(text)
        self.on_progress(text)

    def exiting(self, result: object) -> None:
        """Announce the operation's result before a last step that ends this node's daemon."""
        if self.observer:
            self.observer.exiting(result, self.warnings)

    def member(self, node: str) -> Node:
        """Return the member with this name or id. Raise CommandError unless it takes requests from this node."""
        known = self.daemon.nodes()
        found = find_node(known, node)
        if not found.local:
            label = node_label(found.nodeid, names_of(known))
            if found.state != "member":
                raise CommandError(f"nothing was done, because {label} is not in this node's ring", "not_exist")
            if is_too_old(found.version or ""):
                raise CommandError(
                    f"{label} runs corosync, or a totemd that is too old: do this on that node", "not_supported"
                )
        return found

    def on[T](self, node: str | None, request: Request[T]) -> Request[T]:
        """Address a request to a member. None means this node."""
        if node is None or (found := self.member(node)).local:
            return request
        return Request(request.do, {**request.arguments, "on": found.nodeid}, request.decode)

    def warn(self, text: str) -> None:
        """Add a warning to the operation's result."""
        text = suited(text)
        if text not in self.warnings:
            self.warnings.append(text)
            self._on_warning(text)

    def ask[T](self, request: Request[T], timeout_s: float | None = None) -> T:
        """Send a request to the daemon. Raise CommandError if it refuses, with its code or "open"."""
        try:
            return self.daemon.call(request, timeout_s=timeout_s)
        except Incomplete as refusal:
            error = CommandError(f"the change may be incomplete: {refusal.message}", "open")
            error.exit_status = EXIT_STATUSES.get(refusal.code, 1)
            raise error from None
        except Refused as refusal:
            raise CommandError(refusal.message, refusal.code) from None


def find_node(nodes: Iterable[Node], wanted: str) -> Node:
    """Return the node whose name or id is `wanted`.

    Raise CommandError, listing all nodes, if no node or more than one matches.
    """
    known = list(nodes)
    try:
        nodeid = int(wanted, 0)
    except ValueError:
        nodeid = -1
    found = [node for node in known if node.name == wanted or node.nodeid == nodeid]
    if len(found) == 1:
        return found[0]
    if found:
        problem = f"{wanted!r} matches more than one node by name or id"
    else:
        problem = f"{wanted!r} is not a node of this cluster"
    listed = ", ".join(
        f"{node_name(node.nodeid, node.name)} has the id {node.nodeid}" if found else node_name(node.nodeid, node.name)
        for node in known
    )
    raise CommandError(f"{problem}; known nodes: {listed or 'none'}", "invalid" if found else "not_exist")
