"""In-process fakes for the shared memory and semaphore of a libqb ring buffer."""


class Memory:
    """A file in memory."""

    def __init__(self, content: bytes, size_max: int = 1 << 20) -> None:
        """Writes can extend the file up to `size_max` bytes, as they extend a real file."""
        self.content = bytearray(content)
        self.size_max = size_max

    def read(self, offset: int, size: int) -> bytes:
        assert offset >= 0
        return bytes(self.content[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        assert offset >= 0
        assert offset + len(data) <= self.size_max
        self.content[offset : offset + len(data)] = data


class Count:
    """A semaphore."""

    def __init__(self, count: int = 0) -> None:
        self.count = count

    def post(self, count: int) -> None:
        self.count += count

    def take(self, count: int) -> None:
        self.count -= count

    def value(self) -> int:
        return self.count
