"""The output buffer of one client.

The daemon's socket code takes chunks of bytes from it, writes them as the socket allows, and reports what it wrote. If
the client does not read, the backlog grows until the client is disconnected (`ipc.native.backlog`), which bounds the
daemon's memory.
"""

from totemd.ipc.native.backlog import Account


class Outbox:
    """The queue of byte strings waiting to be written to one client's socket."""

    # One protocol frame may span two of these byte strings (chunks).

    __slots__ = ("_account", "_chunks")

    def __init__(self, account: Account) -> None:
        self._chunks: list[bytes] = []
        # Bytes that `take` has returned still count, until `written` reports them.
        self._account = account
        """The counter of this client's output bytes that have not been written to its socket yet."""

    def put(self, chunks: list[bytes]) -> None:
        """Queue one whole protocol frame for the client, given as one or more byte strings."""
        # Counting the bytes may disconnect the client, which queues a final notice. All chunks are queued first, so
        # that the notice never lands in the middle of a frame.
        self._chunks += chunks
        self._account.add(sum(len(chunk) for chunk in chunks))

    def take(self) -> list[bytes]:
        """Remove and return all queued chunks."""
        chunks = self._chunks
        self._chunks = []
        return chunks

    def written(self, count_bytes: int) -> None:
        """Record that `count_bytes` bytes have been written to the socket."""
        self._account.remove(count_bytes)
