"""GnuTLS, OpenSSL and curl connect on loopback to a server with our certificates."""

import socket
import subprocess
import threading
from argparse import Namespace
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from certificate_samples import openssl
from totemd.admin import web_access
from totemd.host.web.authority import Authority, key_text, new_key, widened
from totemd.host.web.settings import AUTHORITY, KEY
from totemd.host.web.signing import sign
from totemd.web.remote.access import Access
from totemd.web.remote.pem import Certificate

pytestmark = [pytest.mark.slow, pytest.mark.realtime]

CLIENTS = {
    "gnutls": "gnutls-cli --x509cafile {trust} --verify-hostname {host} --port {port} 127.0.0.1",
    "openssl": "openssl s_client -CAfile {trust} -x509_strict -verify_return_error -connect 127.0.0.1:{port}",
    "curl": "curl -sS --noproxy * --cacert {trust} --connect-to ::127.0.0.1:{port} https://{authority}/",
}


@pytest.fixture(params=CLIENTS)
def accepts(request, tmp_path):
    def answer(listener, context):
        with suppress(OSError), context.wrap_socket(listener.accept()[0], server_side=True) as connection:
            if connection.recv(4096):
                connection.sendall(b"HTTP/1.0 204 No Content\r\n\r\n")
            connection.unwrap()

    def connect(certificate, host, trusted):
        (tmp_path / "trust").write_bytes(b"".join(trusted))
        with socket.create_server(("127.0.0.1", 0)) as listener:
            threading.Thread(target=answer, args=[listener, certificate.context], daemon=True).start()
            port, authority = listener.getsockname()[1], f"[{host}]" if ":" in host else host
            command = CLIENTS[request.param].format(trust=tmp_path / "trust", host=host, authority=authority, port=port)
            return subprocess.run(command.split(), input=b"", timeout=30, check=False).returncode == 0

    return connect


def enable(files, host):
    """Update the authority's files as `web enable --name host` does, and return the one to trust."""
    session = Mock()
    session.daemon.status().cluster_name = "sea"
    authority, certificate, _ = web_access._authority(session, files, [host], ())
    files.update({KEY: authority.encode(), AUTHORITY: certificate.public_bytes(Encoding.PEM)})
    return files[AUTHORITY]


def issued(files, host, directory):
    key = new_key()
    public = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return Certificate({directory / "served": key_text(key) + sign(files[KEY], public, [host])}, directory)


@pytest.mark.parametrize("host", ["127.0.0.1", "2001:db8::7"])
def test_a_certificate_may_list_only_an_address(accepts, tmp_path, host):
    trusted = enable(files := {}, "hake")
    assert accepts(issued(files, host, tmp_path), host, [trusted])


def test_a_host_is_accepted_if_any_trusted_file_covers_it(accepts, tmp_path):
    files, hosts = {}, ["hake.test", "ling.test", "3fff::7"]
    versions = [enable(files, host) for host in hosts]
    for since, host in enumerate([*hosts, "outside.test"]):
        certificate = issued(files, host, tmp_path)
        for chosen in ([0], [1], [2], [0, 1], [2, 0], [1, 2], [0, 1, 2]):
            trusted = [versions[each] for each in chosen]
            assert accepts(certificate, host, trusted) == (max(chosen) >= since), (host, chosen)


def test_every_file_keeps_working_after_many_widenings(accepts, tmp_path):
    files = {}
    versions = [enable(files, f"n{number}.test") for number in range(10)]
    for number in (0, 3, 6, 9):
        trusted = versions[number]
        for host in ("n0.test", f"n{number}.test"):
            assert accepts(issued(files, host, tmp_path), host, [trusted]), (number, host)


def test_a_chain_does_not_escape_the_name_constraints(accepts, tmp_path, monkeypatch):
    enable(files := {}, "hake.test")
    trusted, authority = enable(files, "ling.test"), Authority.decode(files[KEY])
    # The trusted key then signs for the other host.
    monkeypatch.setattr("totemd.host.web.authority.KEYS_MAX", 2)
    authority.certificate(widened((), ["outside.test"], ()), datetime.now(UTC))
    assert not accepts(issued({KEY: authority.encode()}, "outside.test", tmp_path), "outside.test", [trusted])


def test_an_authority_that_was_widened_by_release_0_3_0_keeps_working(accepts, tmp_path, monkeypatch):
    enable(files := {}, "hake.test")
    # That release kept the key, and did not add the new certificate to the key file.
    with monkeypatch.context() as patch:
        patch.setattr("totemd.host.web.authority.KEYS_MAX", 1)
        key_file, old = files[KEY], enable(files, "ling.test")
    files[KEY] = key_file
    assert accepts(issued(files, "ling.test", tmp_path), "ling.test", [old])
    new = enable(files, "perch.test")
    for host, trusted in (("ling.test", [old]), ("ling.test", [new]), ("perch.test", [old, new])):
        assert accepts(issued(files, host, tmp_path), host, trusted)


def self_signed(directory):
    options = Namespace(listen="192.0.2.1", key=None, certificate=None, name=["hake.test"], socket=None)
    options.state_dir = options.run_dir = directory
    access = Access(options, print)
    access.cluster.refresh = AsyncMock()
    return access


def test_the_self_signed_certificate_is_for_a_server(accepts, tmp_path):
    certificate = self_signed(tmp_path).certificate()
    pem = certificate.leaf.public_bytes(Encoding.PEM)
    assert accepts(certificate, "hake.test", [pem])
    assert b"TLS Web Server Authentication" in openssl("x509", "-text", text=pem)
    assert certificate.leaf.not_valid_after_utc - certificate.leaf.not_valid_before_utc <= timedelta(days=825)


@pytest.mark.parametrize("days", [0.5, 15, 30, 36500])
def test_the_self_signed_certificate_is_replaced_only_near_its_end(tmp_path, monkeypatch, days):
    with monkeypatch.context() as patch:
        patch.setattr("totemd.host.certificates.BROWSER_LIFETIME", timedelta(days))
        access = self_signed(tmp_path)
    before = access.certificate().fingerprint
    trio.run(access.refresh)
    assert (access.certificate().fingerprint != before) == (days < 20)
    assert self_signed(tmp_path).certificate().fingerprint == access.certificate().fingerprint


@pytest.mark.parametrize("years", [-30, -1, 3, 30])
@pytest.mark.parametrize("is_first_start", [False, True])
def test_a_wrong_clock_leaves_valid_certificates_and_the_pinned_one(tmp_path, monkeypatch, years, is_first_start):
    now = datetime.now(UTC)
    wrong = now + timedelta(365 * years)
    pinned = None if is_first_start else self_signed(tmp_path).certificate().fingerprint
    with monkeypatch.context() as patch:
        for module in ("host.certificates", "web.remote.cluster", "web.remote.access"):
            patch.setattr(f"totemd.{module}.datetime", Mock(now=lambda _: wrong))
        access = self_signed(tmp_path)
        trio.run(access.refresh)
    trio.run(access.refresh)
    assert pinned in (None, access.certificate().fingerprint)
    for certificate in (access.certificate().leaf, Authority.create("sea", ["localhost"], wrong).first):
        assert certificate.not_valid_before_utc < now < certificate.not_valid_after_utc
