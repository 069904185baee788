"""The client for scripts: plain blocking calls on a plain socket, without trio and quick to import.

    from totemd.client import blocking

    with blocking.connect() as client:
        print(client.status().quorate)
        with client.join(b"group") as group:
            group.multicast(b"hello", safe=True)
            for event in group:
                print(event)

Several subscriptions are followed together by `for subscription, event in client`, or by `client.next_event`.

One thread uses one client. Events are read from the socket only while a call waits or a subscription is iterated; a
program that subscribes and then does something else for long is cut off by the daemon, with a reason.
"""

import os
import select
from collections.abc import Iterator
from typing import Any

from totemd.client import requests
from totemd.client._blocking_connection import BlockingConnection, Subscription
from totemd.client._methods import answered
from totemd.client.errors import (
    CannotConnect,
    ConnectionLost,
    CutOff,
    ProtocolError,
    Refused,
    TotemdClientError,
    TryAgain,
)
from totemd.client.protocol import ClientProtocol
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

__all__ = [
    "BlockingClient",
    "BlockingGroup",
    "CannotConnect",
    "ConnectionLost",
    "CutOff",
    "ProtocolError",
    "Refused",
    "Subscription",
    "TotemdClientError",
    "TryAgain",
    "connect",
]

ANSWER_TIMEOUT_S = 10.0
"""How long a call waits for the daemon's answer; a daemon that lives answers within milliseconds."""

CHANGE_TIMEOUT_S = 180.0
"""The same for changes of the configuration: they wait for their turn, and for all nodes."""


def connect(
    path: str | os.PathLike[str] | None = None,
    *,
    name: str = "python",
    timeout_s: float = ANSWER_TIMEOUT_S,
    reconnect: bool = False,
) -> "BlockingClient":
    """Connect to the daemon on this machine.

    `path` defaults to TOTEMD_SOCKET or /run/totemd/totemd.sock; `name` is what the daemon's statistics call this
    client; every call that gets no answer within `timeout_s` raises ConnectionLost. Raises CannotConnect,
    ProtocolError, or Refused ("access").

    With `reconnect` a later loss, as by a restart of the daemon, is repaired by the next call: it connects again, joins
    all groups again and renews the other subscriptions. Each of them has the event DaemonRestarted at the place of the
    gap. A request that was under way raises ConnectionLost, for nobody knows whether it was carried out; it is never
    sent twice. Further ones wait for the daemon, for `timeout_s`, and then raise CannotConnect.
    """
    if reconnect:
        from totemd.client._reconnecting import ReconnectingClient

        return ReconnectingClient.connected(path, ClientProtocol(name), timeout_s)
    return BlockingClient.connected(path, ClientProtocol(name), timeout_s)


class BlockingGroup(Subscription[Delivered | MembersChanged]):
    """A process group that we are in."""

    def __init__(self, client: "BlockingClient", name: bytes) -> None:
        super().__init__(client, requests.cpg_leave(name))
        self.name = name

    def multicast(self, data: bytes, *, safe: bool = False, timeout_s: float | None = None) -> None:
        """Send `data` to all members in one order. `safe`: nobody gets it before every node has it.

        Returns once the daemon has queued it; waits while the queue is full. Raises TryAgain after `timeout_s`.
        """
        self._client._when_ready(requests.cpg_multicast(self.name, data, safe=safe), timeout_s)

    def post(self, data: bytes, *, safe: bool = False, timeout_s: float | None = None) -> None:
        """Send `data` as `multicast` does it, but do not wait until the daemon has queued it: far more messages a
        second. Posts are sent in order, before whatever is asked for later.

        Waits while the daemon takes no more of them; raises TryAgain, with nothing sent, after `timeout_s`. Raises
        Refused if an earlier post was refused; `BlockingClient.settle` tells of all.
        """
        client = self._client
        client._tell_refusal()
        client._have_connection(timeout_s)
        if client._protocol.may_post:
            client._posted_on = client._posted_on or client._protocol
            client._push(client._protocol.post(requests.cpg_post(self.name, data, safe=safe)), timeout_s)
        else:
            self.multicast(data, safe=safe, timeout_s=timeout_s)


class BlockingClient(BlockingConnection):
    """A connection to the daemon. Refused requests raise Refused; the connection goes on."""

    def ping(self) -> float:
        """The node's clock, seconds."""
        return float(self.call(requests.ping()).get("time", 0.0))

    # `requests` says what each is for, and what it takes and returns.
    status = answered(requests.status)
    nodes = answered(requests.nodes)
    stats = answered(requests.stats)
    metrics = answered(requests.metrics)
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
    cluster_tickets = answered(requests.cluster_tickets)
    cluster_revoke = answered(requests.cluster_revoke)
    cluster_remove = answered(requests.cluster_remove)
    cluster_leave = answered(requests.cluster_leave)
    cluster_add_link = answered(requests.cluster_add_link)
    cluster_remove_link = answered(requests.cluster_remove_link)
    config_show = answered(requests.config_show)
    config_history = answered(requests.config_history)
    config_validate = answered(requests.config_validate, timeout_s=CHANGE_TIMEOUT_S)
    config_propose = answered(requests.config_propose, timeout_s=CHANGE_TIMEOUT_S)
    config_rollback = answered(requests.config_rollback, timeout_s=CHANGE_TIMEOUT_S)
    config_rotate_key = answered(requests.config_rotate_key, timeout_s=CHANGE_TIMEOUT_S)
    history = answered(requests.history)
    history_note = answered(requests.history_note)

    def settle(self, timeout_s: float | None = None) -> None:
        """Wait until the daemon has queued all that was posted; TryAgain after `timeout_s`. Refused, if it refused any
        of it, and ConnectionLost, if some of it may have been lost with a connection. Other calls do not wait for long
        while posts wait for room: settle before."""
        self._have_connection(timeout_s)
        posted_on, self._posted_on = self._posted_on, None
        if posted_on not in (None, self._protocol):
            raise ConnectionLost("the connection was lost, and maybe some of what was posted with it")
        request_id, frame = self._protocol.request(requests.ping())
        self._awaited.add(request_id)
        try:
            self._push(frame, timeout_s)
            if not self._wait(lambda: request_id in self._replies, timeout_s):
                raise TryAgain("try_again", "the daemon has not queued all messages yet")
            del self._replies[request_id]
        except TryAgain:
            self._posted_on = posted_on
            raise
        finally:
            self._awaited.discard(request_id)
        self._tell_refusal()

    def next_event(
        self, *subscriptions: Subscription[Any], timeout_s: float | None = None
    ) -> tuple[Subscription[Any], Any] | None:
        """The next event of any of these subscriptions, or of all if none is named, and before it whose it is: in the
        order in which they came. None if none comes within `timeout_s` (None: wait without limit)."""

        def first() -> Subscription[Any] | None:
            known = subscriptions or self._subscriptions.values()
            return min((one for one in known if one._has_news), key=lambda one: one._place, default=None)

        self._wait_for_events(lambda: first() is not None, timeout_s)
        found = first()
        return None if found is None else (found, found._take())

    def __iter__(self) -> Iterator[tuple[Subscription[Any], Any]]:
        while (found := self.next_event()) is not None:
            yield found

    def fileno(self) -> int:
        """For `select` and `selectors`, always the same: readable when something has come. Before each wait take what
        is there, by `next_event(timeout_s=0)` until it is None. While a client that reconnects has no connection it is
        not readable: give the wait some seconds, and ask again."""
        if self._poll is None:
            self._poll = select.epoll()
            self._watch()
        return self._poll.fileno()

    def track(self) -> Subscription[Membership | QuorumStatus | ExpectedVotes | Synchronized]:
        """Follow membership and quorum; the present state comes first."""
        begin = requests.track()
        subscription: Subscription[Any] = Subscription(self, first=begin.decode)
        self.call(begin, subscription)
        return subscription

    def join(self, group: str | bytes, *, timeout_s: float | None = None) -> BlockingGroup:
        """Join a process group; leave it with `close` or by ending the `with`. Raises TryAgain after `timeout_s`."""
        name = group.encode() if isinstance(group, str) else group
        joined = BlockingGroup(self, name)
        self._when_ready(requests.cpg_join(name), timeout_s, joined)
        return joined

    def cmap_track(self, prefix: str, *, exact: bool = False, map_name: str = "icmap") -> Subscription[CmapChanged]:
        """Follow changes of the keys that begin with `prefix` (or of that one key)."""
        subscription: Subscription[CmapChanged] = Subscription(self)
        self.call(requests.cmap_track(prefix, exact=exact, map_name=map_name), subscription)
        return subscription

    def history_track(self) -> Subscription[HistoryEvent]:
        """Follow the cluster's history. A node that comes back brings what it has noted meanwhile: the times of events
        do not always rise."""
        subscription: Subscription[HistoryEvent] = Subscription(self)
        self.call(requests.history_track(), subscription)
        return subscription
