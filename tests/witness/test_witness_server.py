"""The daemon's witness client against a real server process on loopback."""

import os
import socket
import sys
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from markers import slow
from totemd.config.model import WitnessSettings
from totemd.daemon.witness.client import WitnessClient
from totemd.host.tls_frames import pinning_context, receive_frame
from totemd.limits import WITNESS_CLUSTERS_MAX, WITNESS_HANDSHAKES_MAX
from totemd.managed.identity import new_identity
from totemd.managed.join.messages import FIRST_MAX, Proof, Welcome, WitnessLogin, encode, framed
from totemd.wire.witness import Action, Reply, Request, Result, WitnessRecord
from totemd.witness.control import ask_server
from totemd_lab.loopback import Witness
from totemd_lab.places import PYTHON
from totemd_lab.requirements import require_compiled

pytestmark = [pytest.mark.trio, pytest.mark.realtime, pytest.mark.forked]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Witness(tmp_path_factory.mktemp("w")) as started:
        yield started


@pytest.fixture
def witness(server):
    for cluster in server.status()["clusters"]:
        ask_server(server.state, "forget", bytes.fromhex(cluster["id"]))
    return server


class Peer:
    """A node's witness client, without the node."""

    def __init__(self, nursery, settings):
        self.settings, self.identity = settings, new_identity(os.urandom)
        results, self._results = trio.open_memory_channel[Reply | str](100)
        self._client = WitnessClient(self.identity, results.send_nowait, results.send_nowait)
        nursery.start_soon(self._client.run)

    async def ask(self, action=Action.POLL, ident=None, daemon=b""):
        """Return the reply's result, or the reason why the connection failed."""
        request = Request(ident or self.settings.ident, 1, action, 0, config_version=2, daemon=daemon)
        self._client.send(self.settings, "hake\x1b[2J", request)
        return await self.result()

    async def result(self):
        with trio.fail_after(30):
            found = await self._results.receive()
        return found.result if isinstance(found, Reply) else found


def new_cluster(witness, nursery):
    fingerprint = bytes.fromhex(witness.status()["fingerprint"])
    settings = WitnessSettings(os.urandom(16), witness.address, witness.port, fingerprint)
    peers = [Peer(nursery, settings) for _ in range(2)]
    record = WitnessRecord(tuple(peer.identity.public_key for peer in peers))
    ask_server(witness.state, "add", settings.ident, "sea", "ticket", record.encode())
    return peers


@pytest.mark.parametrize(("build", "limit_mib"), [("plain", 50), *slow(("compiled", 55))])
async def test_a_full_witness_needs_little_memory(tmp_path, nursery, build, limit_mib):
    python = sys.executable
    if build == "compiled":
        require_compiled()
        python = PYTHON
    with Witness(tmp_path, python) as witness:
        # The first start may have compiled byte code, which would count towards the peak memory.
        witness.stop()
        witness.start()
        for _ in range(WITNESS_CLUSTERS_MAX):
            one, two = new_cluster(witness, nursery)
            results = [await one.ask(), await two.ask(Action.CLAIM), await one.ask(Action.CLAIM)]
            assert results == [Result.OK, Result.OK, Result.HELD]
        peak_kib = int(Path(f"/proc/{witness.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
    assert peak_kib < limit_mib * 1024


async def test_the_first_login_waits_for_no_import(tmp_path, nursery):
    witness = Witness(tmp_path)
    witness.environment["PYTHONPROFILEIMPORTTIME"] = "1"
    with witness:
        one, _ = new_cluster(witness, nursery)
        before = witness.log.read_text().count("import time:")
        assert await one.ask() is Result.OK
        assert witness.log.read_text().count("import time:") == before > 0


async def test_the_holder_survives_a_crash_and_the_client_reconnects(witness, nursery):
    one, two = new_cluster(witness, nursery)
    assert [await one.ask(), await one.ask(Action.CLAIM)] == [Result.OK] * 2
    witness.kill()
    assert [await one.result(), await two.ask()] == ["the connection was closed", "Connection refused"]
    witness.start()
    assert await two.ask(Action.CLAIM) is Result.HELD
    shown = witness.ctl("status")
    assert "holds the vote; not connected" in shown
    assert "stale; connected from 127." in shown
    assert "\x1b" not in shown + witness.log.read_text()
    assert "--state-dir" in witness.ctl("serve", "--listen", witness.address, status=1)


async def test_a_failed_write_is_explained(witness, nursery):
    new, _ = new_cluster(witness, nursery)
    obstacle = witness.state / f".{new.settings.ident.hex()}.record.new"
    obstacle.mkdir()
    fault = await new.ask(daemon=b"12345678")
    assert (fault.kind, fault.path) == ("unwritable", str(witness.state))
    assert "Is a directory" in fault.error
    obstacle.rmdir()
    assert await new.ask(daemon=b"12345678") is Result.OK


async def test_only_a_clusters_own_nodes_reach_its_record(witness, nursery):
    (one, two), (other, _) = new_cluster(witness, nursery), new_cluster(witness, nursery)
    assert await other.ask(ident=one.settings.ident) == "the connection was closed"
    other.settings = one.settings
    assert await other.ask() is Result.UNKNOWN
    two.settings = replace(two.settings, fingerprint=bytes(32))
    assert "certificate does not match" in await two.ask()
    with secured(witness) as connection:
        connection.sendall(encode(WitnessLogin(one.settings.ident, one.identity.public_key, "hake")))
        receive_frame(connection, FIRST_MAX)
        request = Request(one.settings.ident, 1, Action.POLL, 0, config_version=2)
        connection.sendall(encode(Proof(bytes(32))) + framed(request.encode()))
        assert is_closed(connection)
    assert not any(cluster["enrolled"] for cluster in witness.status()["clusters"])


def secured(witness):
    return pinning_context().wrap_socket(socket.create_connection((witness.address, witness.port), 20))


def is_closed(connection):
    with suppress(ConnectionResetError):
        return not connection.recv(1)
    return True


async def test_invalid_and_idle_connections_do_not_displace_nodes(witness, nursery):
    one, two = new_cluster(witness, nursery)
    assert await one.ask() is Result.OK
    before = witness.status()["rejected"]
    login = encode(WitnessLogin(one.settings.ident, one.identity.public_key, "hake"))[4:]
    invalid = [b"\xff" * 4, encode(Welcome()), *(framed(login[:size]) for size in range(0, len(login), 9))]
    for data in invalid:
        with secured(witness) as connection:
            connection.sendall(data)
            assert is_closed(connection)
    assert witness.status()["rejected"] >= before + len(invalid)
    with ExitStack() as stack:
        idle = [stack.enter_context(secured(witness)) for _ in range(2 * WITNESS_HANDSHAKES_MAX)]
        assert all(map(is_closed, idle[:WITNESS_HANDSHAKES_MAX]))
        assert [await one.ask(), await two.ask()] == [Result.OK] * 2
    assert "Traceback" not in witness.log.read_text()


@pytest.mark.slow
async def test_a_distant_witness_works_and_a_silent_one_is_reported(witness, nursery):
    async def delay(source, target):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await trio.sleep(0.2)
                await target.send_all(data)

    async def relay(near):
        async with await trio.open_tcp_stream(witness.address, witness.port) as far, trio.open_nursery() as both:
            both.start_soon(delay, near, far)
            both.start_soon(delay, far, near)

    listeners = await trio.open_tcp_listeners(witness.port + 1, host=witness.address)
    await nursery.start(trio.serve_listeners, relay, listeners)
    one, _ = new_cluster(witness, nursery)
    one.settings = replace(one.settings, port=witness.port + 1)
    assert [await one.ask(), await one.ask(Action.CLAIM)] == [Result.OK] * 2
    witness.pause()
    try:
        assert "no answer within" in await one.ask()
    finally:
        witness.resume()
    assert await one.ask() is Result.CONFLICT
