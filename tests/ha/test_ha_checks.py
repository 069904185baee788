"""Health checks of services, against servers on loopback and real commands."""

import math
import socket
import ssl
from contextlib import suppress
from datetime import UTC, datetime

import psutil
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from totemd.ha.core.local.check_times import Standbys, StartHistory
from totemd.ha.core.model.definitions import Definition, Resources, Supervision
from totemd.ha.runner import checks, monitor
from totemd.ha.runner.scope import Scope
from totemd.record import replace

pytestmark = [pytest.mark.trio, pytest.mark.realtime]


async def check(url="", command="", timeout_s=60):
    supervision = Supervision(check_command=command, check_timeout_s=timeout_s)
    return await checks.check(url, supervision, {"TOTEMD_SERVICE": "web"})


@pytest.fixture
def tls(tmp_path):
    """A server's context with a certificate that is self-signed, expired and for another name."""
    key, name = Ed25519PrivateKey.generate(), x509.Name.from_rfc4514_string("CN=www.example.org")
    dates = datetime(2020, 1, 1, tzinfo=UTC), datetime(2021, 1, 1, tzinfo=UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, *dates).sign(key, None)
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (tmp_path / "pem").write_bytes(secret + certificate.public_bytes(Encoding.PEM))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "pem")
    return context


async def serve(nursery, reply, tls=None):
    async def answer(stream):
        stream = trio.SSLStream(stream, tls, server_side=True) if tls else stream
        requests.append(await stream.receive_some())
        with suppress(trio.BrokenResourceError):
            for byte in reply:
                await stream.send_all(bytes([byte]))

    requests, listeners = [], await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, answer, listeners)
    return listeners[0].socket.getsockname()[1], requests


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize(
    ("reply", "cause"),
    [
        (b"HTTP/1.1 200", ""),
        (b"HTTP/1.0 399", ""),
        (b"HTTP/1.1 400", "HTTP status 400"),
        (b"SSH-2.0-test", "the reply to the health check is not an HTTP/1.x response"),
        (b"", "the reply to the health check is not an HTTP/1.x response"),
    ],
)
async def test_an_http_check_reads_the_status(nursery, tls, scheme, reply, cause):
    port, requests = await serve(nursery, reply, tls if scheme == "https" else None)
    url = f"{scheme}://127.0.0.1:{port}/up?a=1"
    assert await check(url) == (cause and f"the check of {url.replace('a=1', '<hidden>')} failed: {cause}")
    assert requests[0].startswith(b"GET /up?a=1 HTTP/1.1\r\nHost: 127.0.0.1:")


async def test_https_sends_a_host_name_but_no_address_as_the_server_name(nursery, tls):
    names = []
    tls.sni_callback = lambda _socket, name, _context: names.append(name)
    port, _ = await serve(nursery, b"HTTP/1.1 200", tls)
    assert [await check(f"https://{host}:{port}") for host in ("localhost", "127.0.0.1")] == ["", ""]
    assert names == ["localhost", None]


async def test_https_to_a_plain_port_names_tls(nursery):
    port, _ = await serve(nursery, b"HTTP/1.1 400")
    assert "TLS error: " in await check(f"https://127.0.0.1:{port}")


async def test_checks_of_a_closed_and_of_a_silent_port():
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{server.getsockname()[1]}"
        assert (await check(f"tcp://{place}", "true")).endswith("Connection refused")
        server.listen()
        assert not await check(f"tcp://{place}")
        assert "exit status 1" in await check(f"tcp://{place}", "false")
        for scheme in ("http", "https"):
            assert "no reply within" in await check(f"{scheme}://{place}/", timeout_s=0.05)


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        ('[ "$TOTEMD_SERVICE,$NOTIFY_SOCKET,$PWD" = web,,/ ]', ""),
        ("cat", ""),
        ("exit 3", "exit status 3"),
        ("-no-such-program", "exit status 127"),
        ("kill -9 $$", "killed by signal 9"),
        ("a\0b", "cannot run it: embedded null byte"),
    ],
)
async def test_a_command_passes_only_with_status_zero(monkeypatch, tmp_path, command, cause):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    assert await check(command=command) == (cause and f"the check command failed: {cause}")


@pytest.mark.parametrize("size", [0, 65_536, 1_000_000])
async def test_the_end_of_the_output_goes_only_to_the_log(capsys, size):
    command = rf"yes | head -c {size}; printf '\377secret{size}' >&2; exit 1"
    result = await check(command=command)
    assert result == "the check command failed: exit status 1"
    assert checks.output_of(result)[-1] == f"check command: \ufffdsecret{size}"
    (line,) = capsys.readouterr().err.splitlines()
    assert f"secret{size}" in line
    assert len(line) < 2 * checks.OUTPUT_MAX


@pytest.mark.parametrize("ending", ["exit", "timeout", "cancellation"])
async def test_no_child_outlives_a_check(tmp_path, mock_clock, monkeypatch, ending):
    # A jump of the clock must not end the wait for a thread.
    monkeypatch.setattr("totemd.ha.runner.checks._THREAD_WAIT_S", math.inf)

    async def checking():
        results.append(await check(command=f"sleep 50 & echo $! >{file}; {'exit' if ending == 'exit' else 'yes'}"))

    results, file, mock_clock.rate = [], tmp_path / "pid", 1
    file.touch()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(checking)
        with trio.fail_after(30):
            while not file.read_text():
                await trio.sleep(0.01)
        if ending == "cancellation":
            nursery.cancel_scope.cancel()
        for _ in range(1000 if ending == "timeout" else 0):
            if not results:
                mock_clock.jump(60)
                await trio.sleep(0.01)
    late = "the check command failed: it did not end within 60 s"
    assert results == {"exit": [""], "timeout": [late], "cancellation": []}[ending]
    with trio.fail_after(20), suppress(psutil.NoSuchProcess):
        while psutil.Process(int(file.read_text())).status() != psutil.STATUS_ZOMBIE:
            await trio.sleep(0.01)


async def test_a_followed_check_confirms_a_failure_quickly_and_recovers_at_once(nursery, autojump_clock, monkeypatch):
    replies, seen = ["down", "", "blip", "blip", "", "down", "down", "down", ""], []

    async def scripted(*_):
        return replies.pop(0) if replies else await trio.sleep_forever()

    monkeypatch.setattr(monitor, "check", scripted)
    definition = Definition(Resources(addresses=("192.0.2.10/24",)), follow="tcp://localhost:1")
    follower = monitor.CheckFollower(
        "web", 1, definition, lambda: seen.append((trio.current_time(), follower.result)), print
    )
    nursery.start_soon(follower.run)
    assert follower.result is None
    await trio.sleep(60)
    assert seen == [(0, "down"), (1, ""), (4, "down"), (5, "")]

    follower.configure(replace(definition, supervision=Supervision(check_interval_s=5)))
    assert follower.result == ""
    follower.configure(replace(definition, follow="tcp://localhost:2"))
    assert follower.result is None
    replies.append("not asked on a node that is not allowed")
    follower.configure(replace(definition, allow=(2,)))
    await trio.sleep(60)
    assert replies


@pytest.mark.parametrize("shortage_s", [10, 110, 130, 1000])
async def test_a_check_that_cannot_be_tried_is_excused_for_a_time(nursery, autojump_clock, monkeypatch, shortage_s):
    async def scripted(*_):
        return checks.NOT_TRIED if 0 < trio.current_time() < shortage_s else ""

    monkeypatch.setattr(monitor, "check", scripted)
    monkeypatch.setattr(monitor, "clock", trio.current_time)
    definition = Definition(Resources(addresses=("192.0.2.10/24",)), supervision=Supervision(check_command="true"))
    context = monitor.CheckContext(lambda: definition, Scope, Standbys, StartHistory(), lambda: None, print)
    health = monitor.HealthCheck(context, {})
    follower = monitor.CheckFollower("web", 1, replace(definition, follow="tcp://localhost:1"), lambda: None, print)
    nursery.start_soon(health.run)
    nursery.start_soon(follower.run)
    await trio.sleep(shortage_s - 1)
    assert bool(health.failure) == (shortage_s > monitor.UNCHECKED_S)
    assert follower.result == checks.NOT_TRIED


async def test_neither_the_process_list_nor_the_failure_shows_a_password():
    result = await check(command="PASSWORD=example-7c1e; cat /proc/$$/cmdline; env; exit 1")
    assert "/bin/sh" in result.output
    assert "example-7c1e" not in result.output
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unused.getsockname()[1]}/up"
        assert (await check(f"{url}?token=example-7c1e")).startswith(f"the check of {url}?<hidden> failed")
