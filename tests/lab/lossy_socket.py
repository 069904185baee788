"""A relay in front of a store's socket that loses writes, or their replies, by closing the connection."""

import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Self

REQUEST, REPLY = "request", "reply"


class LossySocket:
    """Clients connect to `path`. For each write, `lose()` returns REQUEST, REPLY or None."""

    def __init__(self, path: Path, store: Path, lose: Callable[[], str | None]) -> None:
        self.path = path
        self.lost = 0
        self._store = store
        self._lose = lose
        self._listener = socket.socket(socket.AF_UNIX)

    def __enter__(self) -> Self:
        self._listener.bind(str(self.path))
        self._listener.listen()
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.path.unlink()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._relay, args=(self._listener.accept()[0],), daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with suppress(OSError), client, socket.socket(socket.AF_UNIX) as store:
            store.connect(str(self._store))
            poll = select.poll()
            for end in (client, store):
                poll.register(end, select.POLLIN)
            loss = None
            while loss != REQUEST:
                is_reply = poll.poll()[0][0] == store.fileno()
                data = (store if is_reply else client).recv(65536)
                if not data or (is_reply and loss == REPLY):
                    return
                if not is_reply and b"files_change" in data and (loss := self._lose()):
                    self.lost += 1
                if loss != REQUEST:
                    (client if is_reply else store).sendall(data)
