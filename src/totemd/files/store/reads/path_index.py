"""Finds the watches that a change of a path can concern, without visiting the others."""


class PathIndex[T]:
    """A tree of names with values at its nodes."""

    __slots__ = ("_below", "values")

    def __init__(self) -> None:
        self.values: set[T] = set()
        self._below: dict[str, PathIndex[T]] = {}

    def add(self, path: tuple[str, ...], value: T) -> None:
        """Put `value` at `path`."""
        node = self
        for name in path:
            if name not in node._below:
                node._below[name] = PathIndex()
            node = node._below[name]
        node.values.add(value)

    def remove(self, path: tuple[str, ...], value: T) -> None:
        """Undo `add`."""
        way = [self]
        for name in path:
            way.append(way[-1]._below[name])
        way[-1].values.remove(value)
        for name in reversed(path):
            node = way.pop()
            if not node.values and not node._below:
                del way[-1]._below[name]

    def near(self, path: tuple[str, ...]) -> list[PathIndex[T]]:
        """Return the nodes that have values and are above, at or below `path`."""
        found, node = [], self
        for name in path:
            if node.values:
                found.append(node)
            if name not in node._below:
                return found
            node = node._below[name]
        waiting = [node]
        while waiting:
            node = waiting.pop()
            waiting += node._below.values()
            if node.values:
                found.append(node)
        return found
