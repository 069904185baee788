"""The output buffer of one client.

The daemon's socket code takes chunks of bytes from it, writes them as the socket allows, and reports what it wrote. If
the client does not read, the backlog grows until the client is disconnected (`ipc.native.backlog`), which bounds the
daemon's memory.
"""

from totemd.ipc.native.backlog import Account


class Outbox:
    """The queue of byte strings (chunks) waiting to be written to one client. A protocol frame may span two chunks."""

    __slots__ = ("_account", "_chunks")

    def __init__(self, account: Account) -> None:
        self._chunks: list[bytes] = []
        self._account = account
        """The counter of this client's output bytes that have not been written to its socket yet, even if already
        dequeued.
        """

    def put(self, *chunks: bytes) -> None:
        """Queue one whole protocol frame for the client, given as one or more byte strings.

        The client's output limit is checked only after all parts are queued, so that a disconnect notice never lands in
        the middle of a frame.
        """
        self._chunks += chunks
        self._account.add(sum(map(len, chunks)))

    def take(self) -> list[bytes]:
        """Remove and return all queued chunks."""
        chunks = self._chunks
        self._chunks = []
        return chunks

    def written(self, count_bytes: int) -> None:
        """Record that `count_bytes` bytes have been written to the socket."""
        self._account.remove(count_bytes)
