"""The output buffer of one client.

The shell takes chunks, writes them as the socket allows, and reports what it wrote. If the client does not read, the
backlog grows until the client is disconnected (`ipc.native.backlog`), which bounds the daemon's memory.
"""

from totemd.ipc.native.backlog import Account


class Outbox:
    """Queued chunks, in order. Chunks are not frames: a frame may span two chunks."""

    __slots__ = ("_account", "_chunks")

    def __init__(self, account: Account) -> None:
        self._chunks: list[bytes] = []
        self._account = account
        """Counts the queued bytes not yet reported as written, whether or not they have been taken."""

    def put(self, *chunks: bytes) -> None:
        """Queue a whole frame. It is counted in one step, so a "closing" event that it triggers comes after it."""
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
