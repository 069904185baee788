"""The exceptions of the client library, grouped by how a caller can handle them.

TotemdClientError
+-- CannotConnect       no daemon on the socket, or no permission; the message names the socket and the fix
+-- ConnectionLost      the connection ended; requests in flight may or may not have been executed
|   +-- CutOff          the daemon closed it and gave a reason (the client did not read, the daemon is stopping)
|   +-- NotSent         there was no connection, so the request was not sent
+-- ProtocolError       the peer does not speak this version of the native socket protocol
+-- Refused             the daemon answered one request with an error code; the connection stays open
|   +-- Rejected        the request had no effect
|   |   +-- NotCurrent  a read was refused, because this node may have outdated data
|   |   +-- TryAgain    retry later: the send queue is full or the members are synchronizing
|   +-- Incomplete      a part of a change of the configuration has taken effect, or still may
|   +-- Undecided       the outcome of a write to the shared files is not known yet
+-- LockLost            a lock was not renewed in time, and another client may hold it
+-- LeadershipLost      this process is no longer the leader of an election
+-- NotApplied          the request certainly had no effect: also a base class of Rejected, CannotConnect and NotSent
"""

from totemd.errors import TotemdError


class TotemdClientError(TotemdError):
    """Base class of all exceptions that this package raises deliberately."""


class NotApplied(TotemdClientError):
    """The request had no effect and never will, so it is safe to repeat it.

    `code` (such as "conflict") is machine-readable; `message` is for people. After any other exception, a write may
    have been applied.
    """

    code: str
    message: str


class CannotConnect(NotApplied):
    """The client could not connect to the daemon at `path`. The message is one line, suitable for showing to a user."""

    def __init__(self, path: str, text: str) -> None:
        super().__init__(text)
        self.path = path
        self.code = "cannot_connect"
        self.message = text


class ConnectionLost(TotemdClientError):
    """The connection ended for `reason`. Requests in flight may or may not have been executed.

    For a write to the shared files, pass `change` to `outcome` on the same node to learn which. It is None for other
    requests.
    """

    change: str | None = None

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class CutOff(ConnectionLost):
    """The daemon deliberately disconnected this client, for example to shut down. `reason` says why."""


class NotSent(ConnectionLost, NotApplied):
    """The async client had no connection, and could not send the request in time."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.code = "cannot_connect"
        self.message = reason


class ProtocolError(TotemdClientError):
    """The peer sent data that is not valid in this version of the protocol."""


class Refused(TotemdClientError):
    """The daemon answered with an error. `code` (such as "not_exist") is machine-readable; `message` is for people.

    This includes `Undecided` and `Incomplete`. Catch `NotApplied` to be sure that a write had no effect.
    """

    detail: str = ""
    """For the code "security", the state of the API token: "unknown", "revoked" or "expired"."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{message} ({code})" if message else code)
        self.code = code
        self.message = message


class Rejected(Refused, NotApplied):
    """A request was refused and had no effect."""


class NotCurrent(Rejected):
    """A read was refused, because this node has no quorum or its replica has not caught up. The code is "no_quorum"."""

    def __str__(self) -> str:
        return f"{super().__str__()}; pass stale=True to read this node's data, which may be outdated"


class TryAgain(Rejected):
    """The daemon cannot accept the request now. It sends a "ready" event when the client should retry."""


class Incomplete(Refused):
    """A change of the cluster's configuration failed, but a part of it has taken effect, or still may."""


class Undecided(Refused):
    """A write to the replicated file system timed out, and may or may not have been applied.

    The attribute `change` identifies the write. To learn its result, call `outcome(change)` on a file system client
    connected to any node.
    """

    def __init__(self, code: str, message: str, change: str) -> None:
        super().__init__(code, message)
        self.change = change


class LockLost(TotemdClientError):
    """This client's cluster-wide lock was not renewed in time, so another client may now hold it."""


class LeadershipLost(TotemdClientError):
    """This process is no longer the leader of an election, and must stop acting as the leader."""


def refusal(code: str, message: str, change: object = None) -> Refused:
    """Convert the server's error reply to the matching exception: Undecided, TryAgain, Rejected or plain Refused.

    `change` is the id of a write whose outcome is unknown, if the reply has such an id.
    """
    if isinstance(change, str):
        return Undecided(code, message, change)
    if code in ("open", "timeout", "unknown"):
        return Refused(code, message)
    return TryAgain(code, message) if code == "try_again" else Rejected(code, message)
