"""The numbers by which the kernel knows the names that it has looked up."""

import errno
from threading import Lock
from typing import Final

TOP: Final = 1
"""That of the mount's own directory."""


class Inode:
    """A name in a directory, whatever lies there by now."""

    def __init__(self, number: int, above: "Inode | None", name: str, kind: int) -> None:
        self.number = number
        self.above = above
        """None: it is the top, or has lost its name."""
        self.name = name
        self.kind = kind
        """As in a mode; the kernel never lets that change."""
        self.lookups = 0
        """How often the kernel was told of it, and has not forgotten that."""
        self.files: list[int] = []
        """The numbers under which it is open."""


class Inodes:
    """As many as the kernel keeps; for any thread."""

    def __init__(self) -> None:
        self._by_number = {TOP: Inode(TOP, None, "", 0)}
        self._by_name: dict[tuple[int, str], Inode] = {}
        self._last = TOP
        self._lock = Lock()

    def __len__(self) -> int:
        return len(self._by_number)

    def get(self, number: int) -> Inode:
        """OSError: the kernel has forgotten it."""
        found = self._by_number.get(number)
        if found is None:
            raise OSError(errno.ESTALE, "no such inode")
        return found

    def path(self, inode: Inode) -> str | None:
        """Where it is; None: it, or a directory above it, has lost its name here."""
        path = ""
        with self._lock:
            while inode.number != TOP:
                above = inode.above
                if above is None:
                    return None
                path, inode = f"/{inode.name}{path}", above
        return path or "/"

    def found(self, above: Inode, name: str, kind: int) -> Inode:
        """The kernel is about to be told that something of this kind lies there."""
        with self._lock:
            inode = self._by_name.get((above.number, name))
            if inode is None or inode.kind != kind:
                self._unname(above, name)
                self._last += 1
                inode = Inode(self._last, above, name, kind)
                self._by_number[inode.number] = self._by_name[above.number, name] = inode
            inode.lookups += 1
            return inode

    def removed(self, above: Inode, name: str) -> None:
        """Nothing lies there any more; it may still be open."""
        with self._lock:
            self._unname(above, name)

    def renamed(self, above: Inode, name: str, new_above: Inode, new_name: str) -> None:
        """It is elsewhere, in the place of what was there."""
        with self._lock:
            inode = self._unname(above, name)
            self._unname(new_above, new_name)
            if inode is not None:
                inode.above, inode.name = new_above, new_name
                self._by_name[new_above.number, new_name] = inode

    def forget(self, number: int, lookups: int) -> None:
        """The kernel has, so many times."""
        with self._lock:
            inode = self._by_number.get(number)
            if inode is None or number == TOP:
                return
            inode.lookups -= lookups
            if inode.lookups <= 0:
                del self._by_number[number]
                if inode.above is not None:
                    self._unname(inode.above, inode.name)

    def _unname(self, above: Inode, name: str) -> Inode | None:
        inode = self._by_name.pop((above.number, name), None)
        if inode is not None:
            inode.above = None
        return inode
