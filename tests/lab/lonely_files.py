"""Shared files for a single-node cluster: a real store and its socket, with a fake daemon."""

import os
import threading
from contextlib import ExitStack
from functools import partial

import trio

from fake_daemon import NODES, STATUS, FakeDaemon
from totemd import __version__
from totemd.files.store.disk import Disk
from totemd.files.store.server import SOCKET_NAME, Server
from totemd.files.store.store import FileStore

# A released version runs this module too, so it uses the former import paths above. Its server takes no hooks.
try:
    from totemd.cli.files.store_hooks import HOOKS

    Server = partial(Server, hooks=HOOKS)
except ModuleNotFoundError:
    pass

RING = {"rep": 1, "seq": 9, "id": "1.9"}


def quorum(quorate):
    return {"quorate": quorate, "ring": RING, "expected_votes": 1, "total_votes": 1, "quorum": 1, "nodes": []}


def sealed_by(suite):
    """Return a daemon's configuration status with the given cipher suite."""
    return {"file": "x", "version": 1, "transport": "udp", "port": 5405, "sealed": suite}


class LonelyFiles:
    """A context manager that runs the store in a thread. Clients connect to `socket`."""

    def __init__(self, directory, *, sealed=False):
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.socket = directory / "run" / SOCKET_NAME
        self.said = []
        self._tracking = []
        self._members = []
        self.daemon = FakeDaemon(directory / "daemon.sock")
        self.daemon.version = __version__
        self.daemon.features = ["quiet"]
        configuration = sealed_by("chacha20poly1305") if sealed else None
        self.daemon.on("status", {**STATUS, "version": __version__, "configuration": configuration})
        self.daemon.on("nodes", {"nodes": NODES["nodes"][:1]})
        for request in ("cpg_leave", "cmap_track", "member_entry_set", "presence_watch", "replicas_report"):
            self.daemon.on(request, {})
        self.daemon.on("witness_report", {"witness": b"", "store": b"", "floor": 0, "granted": 0})
        self.daemon.on("presence_confirm", {"term": 0, "nodes": []})
        self.daemon.on("member_records", {"members": []})
        self.daemon.on("cpg_members", {"members": []})
        self.daemon.handlers["quorum_lease"] = self._lease
        self.daemon.handlers["track"] = self._track
        self.daemon.handlers["cpg_join"] = self._join
        self.daemon.handlers["cpg_multicast"] = self._multicast
        self._quorate = True
        self._opened = ExitStack()

    def _track(self, connection, ident, arguments):
        self._tracking.append((connection, ident))
        return {"membership": None, "quorum": quorum(self._quorate)}

    def _lease(self, connection, ident, arguments):
        return {"left_s": arguments["timeout_ms"] / 1000 if self._quorate else 0}

    def _join(self, connection, ident, arguments):
        self._members.append((connection, ident))
        members = [{"nodeid": 1, "pid": os.getpid()}]
        connection.event(ident, "members", {"group": arguments["group"], "members": members, "joined": [], "left": []})
        return {}

    def _multicast(self, connection, ident, arguments):
        data = {"group": arguments["group"], "nodeid": 1, "pid": os.getpid(), "data": arguments["data"]}
        connection.event(self._members[-1][1], "deliver", data)
        return {}

    def set_quorate(self, quorate):
        """Gain or lose quorum."""
        self._quorate = quorate
        connection, ident = self._tracking[-1]
        connection.event(ident, "quorum", quorum(quorate))

    def __enter__(self):
        self._opened.enter_context(self.daemon)
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()
        self._opened.close()

    def start(self):
        """Start the store and wait until it is writable and has committed its first version."""
        begun = threading.Event()
        self._thread = threading.Thread(target=trio.run, args=(self._run, begun))
        self._thread.start()
        assert begun.wait(30), self.said

    def stop(self):
        """Stop the store, as SIGTERM does."""
        if self._thread.is_alive():
            trio.from_thread.run_sync(self._scope.cancel, trio_token=self._token)
            self._thread.join()

    def _is_settled(self):
        replica = self.store.replica
        return replica is not None and not replica.reason and replica.committed >= self.store.state.version

    async def _run(self, begun):
        self._token = trio.lowlevel.current_trio_token()
        disk = Disk(self.directory / "state" / "files.sqlite", os.urandom(16))
        self.store = FileStore(disk, str(self.daemon.path), lambda *words: self.said.append(words), founds=True)
        server = Server(self.store, self.socket.parent, __version__)
        async with trio.open_nursery() as nursery:
            self._scope = nursery.cancel_scope
            nursery.start_soon(self.store.run)
            nursery.start_soon(server.run)
            while not self._is_settled():
                await trio.sleep(0.002)
            begun.set()
        disk.close()
