"""Reading and writing of the files in which the daemon's services keep state across restarts."""

from collections.abc import Callable

from totemd.limits import STATE_FILE_BYTES_MAX
from totemd.node.effects import PersistFile

type Load = Callable[[str], bytes | None]
type Stored = Callable[[str | None], None]


class Files:
    """Reads and writes one node's files in the state directory. Services call `load` at startup to get what they
    stored before the restart.
    """

    def __init__(self, load: Load, emit: Callable[[PersistFile], object]) -> None:
        self.load = load
        self._emit = emit
        self._last_ticket = 0
        self._awaited: dict[str, list[tuple[int, Stored]]] = {}
        self._unwritten: dict[str, PersistFile] = {}
        """The latest write of each file, until it has succeeded."""
        self._failed: set[str] = set()

    def persist(self, name: str, data: bytes, stored: Stored | None) -> None:
        """Request an atomic write of the state file `name`.

        The callback `stored` receives None once the file is on disk, or the error text if the write fails. By then, a
        later write may have replaced `data` in the file.
        """
        if len(data) > STATE_FILE_BYTES_MAX:
            # A larger file could not be read back.
            if stored is not None:
                stored(f"state file {name} would have {len(data)} bytes; the limit is {STATE_FILE_BYTES_MAX}")
            return
        self._last_ticket += 1
        if stored is not None:
            self._awaited.setdefault(name, []).append((self._last_ticket, stored))
        self._unwritten[name] = PersistFile(name, data, self._last_ticket)
        self._failed.discard(name)
        self._emit(self._unwritten[name])

    def retry(self) -> None:
        """Repeat the latest write of each file, if it has failed."""
        for name in sorted(self._failed):
            self.persist(name, self._unwritten[name].data, None)

    def stored(self, name: str, ticket: int, error: str | None) -> None:
        """Report the result of writing the state file `name` to the callbacks that wait for that write.

        `ticket` is the serial number that `persist` gave to the write. `error` is None on success.
        """
        if name in self._unwritten and self._unwritten[name].ticket == ticket:
            if error is None:
                del self._unwritten[name]
            else:
                self._failed.add(name)
        # Earlier writes of the same file may have been skipped, so their callbacks get this result too.
        awaited = self._awaited.pop(name, [])
        later = [entry for entry in awaited if entry[0] > ticket]
        if later:
            self._awaited[name] = later
        for number, callback in awaited:
            if number <= ticket:
                callback(error)
