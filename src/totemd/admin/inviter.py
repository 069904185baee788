"""The connection from a joining node or witness to the member that issued its ticket."""

import socket
import ssl
import time
from collections.abc import Callable
from typing import Final

from totemd.admin.errors import CommandError, NoQuorumError
from totemd.firewall.advice import how_to_open
from totemd.host.tls_frames import is_pinned, pinning_context
from totemd.managed.join.joiner import Fail
from totemd.managed.join.ticket import Ticket

CONNECT_TIMEOUT_S: Final = 10.0


# This host's clock may be wrong, so a brief attempt is still worthwhile.
EXPIRED_TIMEOUT_S: Final = 2.0
"""The shorter connect timeout that is used if the invitation to join (the ticket) appears to have expired."""


# Long, because the member may have to wait for a cluster-wide configuration change before it replies.
ANSWER_TIMEOUT_S: Final = 60.0
"""How long a joining host waits for each reply from the cluster member that invited it."""


RETRY_S: Final = 1.0


class JoinFailed(CommandError):
    """The join failed because of the cluster, the network or this host. `again` is true if a retry may succeed."""

    def __init__(self, text: str, *, again: bool = False) -> None:
        super().__init__(text)
        self.again = again


class JoinLacksQuorum(JoinFailed, NoQuorumError):
    """This host could not join the cluster, because the cluster has no quorum."""


def rejection(fail: Fail) -> JoinFailed:
    """Return the error to raise when the inviting node refuses this host."""
    text = "\n  ".join([f"the cluster rejected this host ({fail.code}):", *fail.reasons])
    if fail.code == "no_quorum":
        return JoinLacksQuorum(text)
    return JoinFailed(text, again=fail.again)


def connect_to_member(ticket: Ticket, tell: Callable[[str], None]) -> ssl.SSLSocket:
    """Open a TLS connection to the cluster member that invited this host to join. Raise JoinFailed on failure.

    `ticket` is the invitation. It holds the member's addresses, and the fingerprint that its certificate must match.
    """
    context = pinning_context()
    # The member's clock may be behind ours, so try even with an expired ticket, but do not retry.
    has_expired = ticket.expires <= time.time()
    failures = []
    for address, port in ticket.contacts:
        tell(f"connecting to {address} TCP port {port}")
        try:
            timeout_s = EXPIRED_TIMEOUT_S if has_expired else CONNECT_TIMEOUT_S
            plain = socket.create_connection((address, port), timeout_s)
        except OSError as error:
            failures.append(f"{address} TCP port {port}: {error.strerror or error}")
            continue
        try:
            connection = context.wrap_socket(plain)
        except OSError as error:
            plain.close()
            failures.append(f"{address} TCP port {port}: {error.strerror or error}")
            continue
        if not is_pinned(connection.getpeercert(binary_form=True), ticket.fingerprint):
            connection.close()
            raise JoinFailed(
                f"the server at {address} TCP port {port} is not the member that issued the ticket: its certificate "
                "does not match. Nothing was sent to it"
            )
        connection.settimeout(ANSWER_TIMEOUT_S)
        return connection
    if has_expired:
        until, now = (time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(unix_s)) for unix_s in (ticket.expires, None))
        raise JoinFailed(
            f"this ticket has expired: it was valid until {until}, and now it is {now}; ask for a new one "
            f"(totemctl cluster invite{' --witness' if ticket.witness else ''})"
        )
    opening = how_to_open("tcp", *sorted({port for _, port in ticket.contacts}))
    raise JoinFailed(
        f"cannot reach the member that issued the ticket: {'; '.join(failures)}. Check that its daemon is running, "
        f"the ticket is not revoked or used, and no firewall blocks the port there ({opening})",
        again=True,
    )
