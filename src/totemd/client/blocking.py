"""The blocking client, for scripts. It uses a plain socket, needs no event loop and imports quickly.

    from totemd.client import blocking

    with blocking.connect() as client:
        print(client.status().quorate)
        with client.join(b"group") as group:
            group.multicast(b"hello", safe=True)
            for event in group:
                print(event)

To follow several subscriptions at once, use `for subscription, event in client` or `client.next_event`.

Threads may share a client, and a forked child gets its own connection (see docs/concurrency.md).
Events are read from the socket only while a call is waiting or a subscription is
being iterated. If a client subscribes and then does not read for a long time, the daemon disconnects it and gives the
reason.
"""

import os
import select
from collections.abc import Iterator
from typing import Any

from totemd.client import api_tokens, requests
from totemd.client._blocking_connection import BlockingConnection, Subscription, connected
from totemd.client._methods import answered
from totemd.client._reconnecting import ReconnectingConnection
from totemd.client.errors import (
    ConnectionLost,
    TotemdClientError,
    TryAgain,
)
from totemd.client.protocol import ClientProtocol, inherited
from totemd.client.records import (
    CmapChanged,
    Delivered,
    ExpectedVotes,
    HistoryEvent,
    MembersChanged,
    Membership,
    QuorumStatus,
    Synchronized,
)
from totemd.client.sockets import this_process

__all__ = ["BlockingClient", "BlockingGroup", "Subscription", "TotemdClientError", "connect"]

ANSWER_TIMEOUT_S = 10.0
"""Default timeout for the daemon's reply. A healthy daemon replies within milliseconds."""

CHANGE_TIMEOUT_S = 180.0
"""Seconds to wait for a configuration change. This is long because a change waits for earlier ones and for all
nodes.
"""


def connect(
    path: str | os.PathLike[str] | None = None,
    *,
    name: str = "python",
    timeout_s: float = ANSWER_TIMEOUT_S,
    reconnect: bool = False,
) -> "BlockingClient":
    """Connect to the local daemon.

    `path` defaults to TOTEMD_SOCKET or /run/totemd/totemd.sock. `name` identifies this client in the daemon's
    statistics. A call that gets no reply within `timeout_s` raises ConnectionLost.

    With `reconnect`, the first call after a lost connection (for example after a daemon restart) reconnects, rejoins
    all groups and renews the other subscriptions. Each subscription receives a DaemonRestarted event at the position of
    the gap. A request that was in flight raises ConnectionLost and is never resent, because it may already have been
    executed. Later requests wait up to `timeout_s` for the daemon and then raise CannotConnect.

    A reconnecting client reports the loss of its connection at once to each `track` subscription, as an inquorate
    QuorumStatus without nodes. Every client reports a frozen daemon in that way after a timeout, and delivers the real
    state when the daemon resumes.

    Raises CannotConnect, ProtocolError or Refused ("access").
    """
    kind = _ReconnectingClient if reconnect else BlockingClient
    return connected(kind, path, ClientProtocol(name, keepalive=True), timeout_s)


class BlockingGroup(Subscription[Delivered | MembersChanged]):
    """A cpg process group that a `BlockingClient` has joined. Use it to send and receive the group's messages."""

    def __init__(self, client: "BlockingClient", name: bytes) -> None:
        super().__init__(client, requests.cpg_leave(name))
        self.name = name
        self._process = this_process()

    def multicast(self, data: bytes, *, safe: bool = False, timeout_s: float | None = None) -> None:
        """Send `data` to all group members in total order.

        With `safe`, a client gets the message only when the nodes of all members have received it. If a member's node
        is lost before it confirms that, a `MembersChanged` without that member comes first. Clients of libcpg or of a
        daemon with release 0.6.0 do not get that event, and corosync delivers the message without waiting.

        Returns when the daemon has queued the message. Blocks while the daemon's queue is full, and raises TryAgain
        after `timeout_s`.
        """
        self._check_own()
        self._client._call_with_retry(requests.cpg_multicast(self.name, data, safe=safe), timeout_s)

    def post(self, data: bytes, *, safe: bool = False, timeout_s: float | None = None) -> None:
        """Send `data` to all group members in total order, without waiting for the daemon to confirm that it is queued.

        This gives much higher throughput than `multicast`. Messages are sent in order, ahead of any later request. For
        `safe`, see `multicast`.

        The call blocks only while the daemon cannot accept more data. After `timeout_s`, it raises TryAgain without
        sending.

        Raises Refused if the daemon rejected an earlier `post`. Call `BlockingClient.settle` to check that all messages
        were accepted.
        """
        client = self._client
        with client._turn:
            self._check_own()
            client._raise_rejected_post()
            client._ensure_connected(timeout_s)
            client._posted_on = client._posted_on or client._protocol
            client._push(client._protocol.post(requests.cpg_post(self.name, data, safe=safe)), timeout_s)

    def _check_own(self) -> None:
        if self._process is not this_process():
            raise inherited()


class BlockingClient(BlockingConnection):
    """A connection to the daemon. A rejected request raises Refused and leaves the connection usable."""

    def ping(self) -> float:
        """Ping the daemon and return the time on its internal clock, in seconds."""
        return float(self.call(requests.ping()).get("time", 0.0))

    # These methods take their signatures and docstrings from `requests`.
    status = answered(requests.status)
    nodes = answered(requests.nodes)
    stats = answered(requests.stats)
    metrics = answered(requests.metrics)
    link_matrix = answered(requests.link_matrix)
    member_records = answered(requests.member_records)
    member_entry_set = answered(requests.member_entry_set)
    hosts = answered(requests.hosts)
    flight_record = answered(requests.flight_record)
    renew_session = answered(requests.renew_session)
    expected = answered(requests.expected)
    force_expected = answered(requests.force_expected)
    set_votes = answered(requests.set_votes)
    cancel_wait_for_all = answered(requests.cancel_wait_for_all)
    cpg_members = answered(requests.cpg_members)
    cpg_groups = answered(requests.cpg_groups)
    cmap_get = answered(requests.cmap_get)
    cmap_set = answered(requests.cmap_set)
    cmap_delete = answered(requests.cmap_delete)
    cmap_adjust = answered(requests.cmap_adjust)
    cmap_list = answered(requests.cmap_list)
    kill = answered(requests.kill)
    shutdown = answered(requests.shutdown)
    pause = answered(requests.pause)
    readmit = answered(requests.readmit)
    reload = answered(requests.reload)
    cluster_invite = answered(requests.cluster_invite)
    cluster_invite_replacement = answered(requests.cluster_invite_replacement)
    cluster_invite_witness = answered(requests.cluster_invite_witness)
    cluster_remove_witness = answered(requests.cluster_remove_witness, timeout_s=CHANGE_TIMEOUT_S)
    cluster_witness_takeover = answered(requests.cluster_witness_takeover)
    cluster_tickets = answered(requests.cluster_tickets)
    cluster_revoke = answered(requests.cluster_revoke)
    cluster_remove = answered(requests.cluster_remove, timeout_s=CHANGE_TIMEOUT_S)
    cluster_leave = answered(requests.cluster_leave, timeout_s=CHANGE_TIMEOUT_S)
    cluster_set_node = answered(requests.cluster_set_node, timeout_s=CHANGE_TIMEOUT_S)
    cluster_add_link = answered(requests.cluster_add_link)
    cluster_remove_link = answered(requests.cluster_remove_link)
    config_show = answered(requests.config_show)
    config_history = answered(requests.config_history)
    config_validate = answered(requests.config_validate, timeout_s=CHANGE_TIMEOUT_S)
    config_propose = answered(requests.config_propose, timeout_s=CHANGE_TIMEOUT_S)
    config_rollback = answered(requests.config_rollback, timeout_s=CHANGE_TIMEOUT_S)
    config_rotate_key = answered(requests.config_rotate_key, timeout_s=CHANGE_TIMEOUT_S)
    history = answered(requests.history)
    token_create = answered(api_tokens.token_create)
    token_list = answered(api_tokens.token_list)
    token_revoke = answered(api_tokens.token_revoke)

    def settle(self, timeout_s: float | None = None) -> None:
        """Wait until the daemon has queued all messages that were sent with `BlockingGroup.post`.

        If you have posted messages, call this before making another kind of request. The daemon handles requests in
        order, so that request could otherwise time out while the messages wait for room in the send queue.

        Raises TryAgain after `timeout_s`. Raises Refused if the daemon rejected a message. Raises ConnectionLost if the
        connection failed before all messages were confirmed.
        """
        with self._turn:
            self._settle(timeout_s)

    def _settle(self, timeout_s: float | None) -> None:
        self._ensure_connected(timeout_s)
        posted_on, self._posted_on = self._posted_on, None
        if posted_on not in (None, self._protocol):
            raise ConnectionLost(
                "lost the connection before the daemon confirmed all messages; some messages may not have been sent"
            )
        request_id, frame = self._protocol.request(requests.ping())
        self._awaited.add(request_id)
        try:
            self._push(frame, timeout_s)
            if not self._wait(lambda: request_id in self._replies, timeout_s):
                raise TryAgain(
                    "try_again", "timed out waiting for the daemon to accept all sent messages; they are still pending"
                )
            del self._replies[request_id]
        except TryAgain:
            self._posted_on = posted_on
            raise
        finally:
            self._awaited.discard(request_id)
        self._raise_rejected_post()

    def next_event(
        self, *subscriptions: Subscription[Any], timeout_s: float | None = None
    ) -> tuple[Subscription[Any], Any] | None:
        """Return the next `(subscription, event)` from the given subscriptions, or from all if none are given.

        Events are returned in order of arrival. Returns None if none arrives within `timeout_s`. By default, wait
        indefinitely.
        """

        def first() -> Subscription[Any] | None:
            known = subscriptions or self._subscriptions.values()
            return min((one for one in known if one._has_pending), key=lambda one: one._arrival_order, default=None)

        with self._turn:
            self._wait_for_events(lambda: first() is not None, timeout_s)
            found = first()
            return None if found is None else (found, found._take())

    def __iter__(self) -> Iterator[tuple[Subscription[Any], Any]]:
        while (found := self.next_event()) is not None:
            yield found

    def fileno(self) -> int:
        """Return a descriptor for `select` or `selectors` that is readable when data has arrived.

        The descriptor never changes. Before each wait, drain the queued events by calling `next_event(timeout_s=0)`
        until it returns None. The descriptor is not readable while the daemon is frozen or a reconnecting client is
        disconnected, so wait with a timeout of a few seconds and then call `next_event` again.
        """
        with self._turn:
            if self._poll is None:
                self._poll = select.epoll()
                self._watch()
            return self._poll.fileno()

    def track(self) -> Subscription[Membership | QuorumStatus | ExpectedVotes | Synchronized]:
        """Subscribe to membership and quorum changes. The current state is delivered first."""
        begin = requests.track()
        subscription: Subscription[Any] = Subscription(self, first=begin.decode)
        self.call(begin, subscription)
        return subscription

    def join(self, group: str | bytes, *, timeout_s: float | None = None) -> BlockingGroup:
        """Join a process group. Raises TryAgain after `timeout_s`.

        To leave the group, call its `close` method or use it in a `with` block.
        """
        name = group.encode() if isinstance(group, str) else group
        joined = BlockingGroup(self, name)
        self._call_with_retry(requests.cpg_join(name), timeout_s, joined)
        return joined

    def cmap_track(self, prefix: str, *, exact: bool = False, map_name: str = "icmap") -> Subscription[CmapChanged]:
        """Subscribe to changes of the cmap keys that start with `prefix`, or of that one key if `exact` is set."""
        subscription: Subscription[CmapChanged] = Subscription(self)
        self.call(requests.cmap_track(prefix, exact=exact, map_name=map_name), subscription)
        return subscription

    def history_track(self) -> Subscription[HistoryEvent]:
        """Subscribe to new events in the cluster history.

        A node that rejoins contributes the events it recorded while it was away, so timestamps do not always increase.
        """
        subscription: Subscription[HistoryEvent] = Subscription(self)
        self.call(requests.history_track(), subscription)
        return subscription


class _ReconnectingClient(ReconnectingConnection, BlockingClient):
    """A blocking client that reconnects to the daemon and restores its subscriptions if the connection is lost.

    `connect(reconnect=True)` returns this client.
    """
