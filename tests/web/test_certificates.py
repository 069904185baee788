"""PEM files as users have them, and the limits of the cluster's authority. openssl is the judge."""

import ssl
import subprocess
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import permutations
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from hypothesis import given
from hypothesis import strategies as st

from certificate_samples import certbot, fingerprint, issue, openssl
from markers import slow
from totemd.admin.errors import CommandError
from totemd.host.web.authority import Authority, new_key, scope_of, widened
from totemd.host.web.settings import as_host, in_scope
from totemd.web.remote.pem import Certificate, read_files

pytestmark = pytest.mark.realtime

NOW = datetime.now(UTC)


@pytest.fixture(scope="module", params=["ec", *slow("rsa")])
def sample(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("pem")
    (other_key, root), (_, middle) = issue(directory, "root"), issue(directory, "middle", "root")
    key, leaf = issue(directory, "leaf", "middle", kind=request.param, host="hake.example.org")
    return SimpleNamespace(
        key=key, leaf=leaf, middle=middle, root=root, other_key=other_key, fingerprint=fingerprint(leaf)
    )


def load(directory, certificate, key=None):
    (directory / "a.pem").write_bytes(certificate)
    (directory / "b.pem").write_bytes(key or b"")
    return Certificate(read_files(directory / "a.pem", key and directory / "b.pem"), directory)


def assert_trusted(certificate, sample):
    """A client that has only the root accepts the certificate, so the chain is sent too."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=sample.root.decode())
    client = context.wrap_bio(down, up, server_hostname="hake.example.org")
    for end in [client, certificate.context.wrap_bio(up, down, server_side=True)] * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert client.getpeercert(binary_form=True) == ssl.PEM_cert_to_DER_cert(sample.leaf.decode())
    assert certificate.fingerprint == sample.fingerprint


@pytest.mark.slow
def test_key_and_chain_may_come_in_any_order(sample, tmp_path):
    for blocks in permutations([sample.key, sample.leaf, sample.middle, sample.root]):
        assert_trusted(load(tmp_path, b"".join(blocks)), sample)
    assert_trusted(load(tmp_path, sample.middle + sample.leaf, sample.key), sample)


def test_the_usual_forms_of_a_file_are_read(sample, tmp_path):
    chain = sample.leaf + sample.middle
    whole = chain + sample.key
    for data in (
        whole.replace(b"\n", b"\r\n"),
        whole.replace(b"\n", b" \n  "),
        whole.replace(b"-----\n-----", b"----------").rstrip(),
        b"\xef\xbb\xbf" + whole,
        "Bag Attributes\n  friendlyName: caf\xe9\n".encode("latin-1") + whole,
        openssl("x509", "-text", text=sample.leaf) + whole,
        openssl("ecparam", "-name", "prime256v1") + openssl("pkey", "-traditional", text=sample.key) + chain,
    ):
        assert_trusted(load(tmp_path, data), sample)


def test_the_key_beside_fullchain_is_found(sample, tmp_path):
    live = certbot(tmp_path, 1, sample.key, sample.leaf + sample.middle)
    assert_trusted(Certificate(read_files(live / "fullchain.pem", None), tmp_path), sample)


def test_unusable_files_are_explained(sample, tmp_path):
    locked = ("pkey", "-aes128", "-passout", "pass:secret")
    for data, text in (
        (b"", "not a PEM file"),
        (sample.leaf.decode().encode("utf-16"), "Save a text file as UTF-8"),
        (ssl.PEM_cert_to_DER_cert(sample.leaf.decode()), "Convert a DER certificate"),
        (sample.leaf, "no private key"),
        (sample.key, "no certificate"),
        (sample.leaf + sample.other_key, "does not belong"),
        (sample.key + sample.leaf[:200], "incomplete"),
        (sample.key + sample.leaf[:100] + sample.leaf[200:], "damaged"),
        (sample.leaf + openssl(*locked, text=sample.key), "passphrase"),
        (sample.leaf + openssl(*locked, "-traditional", text=sample.key), "passphrase"),
        (b" " * 2**21, "too large"),
    ):
        with pytest.raises(CommandError, match=text):
            load(tmp_path, data)
    for path, text in ((tmp_path, "not a file"), (tmp_path / "missing", "No such file")):
        with pytest.raises(CommandError, match=text):
            read_files(path, None)


def test_openssl_accepts_exactly_the_hosts_in_the_scope(tmp_path):
    scope = widened((), ["dev", "hake.example.org", "203.0.114.7", "2001:db9::7"], ["sea.example.net"])
    authority = Authority.create("sea", scope, NOW)
    (tmp_path / "ca.crt").write_bytes(authority.first.public_bytes(Encoding.PEM))
    key = new_key().public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    inside = "dev hake.example.org perch.sea.example.net localhost 10.9.8.7 203.0.114.99 2001:db9::9 fd00::1"
    outside = "web.dev www.example.org x.hake.example.org example.net xsea.example.net perch 203.0.115.7 2001:dba::7"
    for host in f"{inside} {outside}".split():
        command = ["openssl", "verify", "-x509_strict", "-purpose", "sslserver", "-CAfile", tmp_path / "ca.crt"]
        done = subprocess.run(command, input=authority.issue(key, [host], NOW), capture_output=True, check=False)
        assert (done.returncode == 0) == in_scope(host, scope) == (host in inside.split()), (host, done.stderr)
    leaf = x509.load_pem_x509_certificate(authority.issue(key, ["dev"], NOW))
    assert leaf.not_valid_after_utc <= NOW + timedelta(days=30)


NAMES = st.lists(st.lists(st.sampled_from("abc"), min_size=1, max_size=3).map(".".join), max_size=4)


@given(NAMES, NAMES, st.lists(st.ip_addresses().map(str), max_size=3))
def test_a_scope_read_from_its_certificate_needs_no_widening(names, domains, addresses):
    hosts = [*names, *addresses]
    scope = scope_of(Authority.create("\u00e9" * 99, widened((), hosts, domains), NOW).first)
    assert all(in_scope(host, scope) for host in hosts)
    assert set(widened(scope, hosts, domains)) == set(scope)


@given(st.text() | st.ip_addresses().map(str) | st.from_regex(r"[A-Za-z0-9.:_-]{1,9}", fullmatch=True))
def test_any_accepted_host_fits_into_a_certificate(text):
    if (host := as_host(text)) is not None:
        assert as_host(host) == host
        assert in_scope(host, scope_of(Authority.create("sea", widened((), [host], ()), NOW).first))
