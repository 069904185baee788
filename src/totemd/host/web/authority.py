"""The cluster's certificate authority for the web UI.

A browser that trusts an authority believes it about any site. This one therefore has name constraints, and can sign
only server certificates. To widen its scope, it gets a new certificate with a new key, because OpenSSL and GnuTLS try
only one trusted certificate per key. A server's chain leads from the earliest key that covers it through all later
ones, so a client may trust any of those. The subject stays, or GnuTLS would look only for the last two.
"""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address, ip_network
from itertools import pairwise
from typing import Final, NamedTuple, Self

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from totemd.host.web.settings import KEY_MARK, in_scope, is_address

AUTHORITY_LIFETIME: Final = timedelta(days=20 * 365)
EARLIEST: Final = datetime(2026, 1, 1, tzinfo=UTC)
"""A date that has passed. Browsers import the authority once, so it must be valid even if the clock was wrong."""
LIFETIME: Final = timedelta(days=30)
CLOCK_TOLERANCE: Final = timedelta(days=1)
KEYS_MAX: Final = 7
"""Firefox accepts six intermediate certificates. Further widenings keep the last key."""

PRIVATE_NETWORKS: Final = (
    *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "198.18.0.0/15", "127.0.0.0/8"),
    *("192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "fc00::/7", "2001:db8::/32", "::1/128"),
)
"""In every scope, so that later nodes and floating addresses are covered. No public site is in these networks."""

PEM: Final = serialization.Encoding.PEM
_BEGIN: Final = b"-----BEGIN PRIVATE KEY-----"


def widened(scope: Sequence[str], hosts: Iterable[str], domains: Iterable[str]) -> tuple[str, ...]:
    """Return a scope that also includes `hosts`, the subnets of those that are addresses, and all of `domains`."""
    wider = list(dict.fromkeys([*PRIVATE_NETWORKS, "localhost", *scope, *(f".{domain}" for domain in domains)]))
    for host in hosts:
        if not in_scope(host, wider):
            prefix = 64 if ":" in host else 24
            wider.append(str(ip_network((host, prefix), strict=False)) if is_address(host) else host)
    return tuple(wider)


def scope_of(certificate: x509.Certificate) -> tuple[str, ...]:
    """Return the scope of one of the authority's certificates."""
    constraints = certificate.extensions.get_extension_for_class(x509.NameConstraints).value
    excluded = {each.value for each in constraints.excluded_subtrees or ()}
    return tuple(
        f".{each.value}" if isinstance(each, x509.DNSName) and f".{each.value}" not in excluded else str(each.value)
        for each in constraints.permitted_subtrees or ()
    )


def fingerprint_text(certificate: x509.Certificate) -> str:
    """Return a certificate's SHA-256 fingerprint as browsers and openssl show it."""
    return certificate.fingerprint(hashes.SHA256()).hex(":").upper()


def new_key() -> ec.EllipticCurvePrivateKey:
    """Generate a key for the authority or a node."""
    return ec.generate_private_key(ec.SECP256R1())


def key_text(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Encode a private key as PEM."""
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


class _Root(NamedTuple):
    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate

    @classmethod
    def decode(cls, data: bytes) -> Self:
        try:
            key, certificate = serialization.load_pem_private_key(data, None), x509.load_pem_x509_certificate(data)
            scope_of(certificate)
        except (TypeError, UnsupportedAlgorithm, x509.ExtensionNotFound) as error:
            raise ValueError(str(error)) from None
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
            raise ValueError("a key does not belong to its certificate")
        return cls(key, certificate)

    def sign(self, builder: x509.CertificateBuilder) -> bytes:
        signer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        return builder.add_extension(signer, critical=False).sign(self.key, hashes.SHA256()).public_bytes(PEM)


class Authority:
    """The authority's keys, each with a certificate, oldest first."""

    def __init__(self, key: ec.EllipticCurvePrivateKey, first: x509.Certificate, *later: _Root) -> None:
        self.first = first
        self._roots = [_Root(key, first), *later]

    @classmethod
    def create(cls, cluster: str, scope: Sequence[str], now: datetime) -> Self:
        """Make a new authority."""
        key = new_key()
        # Browsers confuse authorities that have the same subject.
        serial = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest[:4].hex()
        subject = _subject(f"totemd cluster {cluster.encode()[:36].decode(errors='ignore')} ({serial})")
        return cls(key, _self_signed(key, subject, scope, now))

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parse the key file. Raise ValueError if it is damaged."""
        if not data.startswith(KEY_MARK):
            raise ValueError("it was not written by totemctl web enable")
        first, *later = (_Root.decode(_BEGIN + each) for each in data.split(_BEGIN)[1:])
        return cls(first.key, first.certificate, *later)

    def encode(self) -> bytes:
        """Return the content of the key file."""
        return KEY_MARK + b"".join(key_text(key) + certificate.public_bytes(PEM) for key, certificate in self._roots)

    def latest(self) -> x509.Certificate:
        """Return the newest certificate."""
        return self._roots[-1].certificate

    def add(self, certificate: x509.Certificate) -> None:
        """Add an existing certificate of the newest key."""
        self._roots.append(_Root(self._roots[-1].key, certificate))

    def certificate(self, scope: Sequence[str], now: datetime) -> x509.Certificate:
        """Add another certificate for the authority itself."""
        key = self._roots[-1].key
        if len({key_text(root.key) for root in self._roots}) < KEYS_MAX:
            key = new_key()
        elif len(self._roots) > 1:
            self._roots.pop()
        self._roots.append(_Root(key, _self_signed(key, self.first.subject, scope, now, KEYS_MAX - 1)))
        return self.latest()

    def issue(self, public_key: bytes, hosts: Sequence[str], now: datetime) -> bytes:
        """Return a certificate for `hosts` with its chain, as PEM. Raise ValueError for an invalid DER `public_key`."""
        try:
            key = serialization.load_der_public_key(public_key)
        except UnsupportedAlgorithm as error:
            raise ValueError(str(error)) from None
        if not isinstance(key, ec.EllipticCurvePublicKey):
            raise ValueError("expected an EC public key")
        names = [x509.IPAddress(ip_address(host)) if is_address(host) else x509.DNSName(host) for host in hosts]
        scopes = [(root, scope_of(root.certificate)) for root in self._roots]
        covering = {key_text(root.key): root for root, scope in scopes if all(in_scope(host, scope) for host in hosts)}
        roots, issuer = list(covering.values()) or self._roots[:1], self.first.subject
        # No common name: without a DNS name, GnuTLS would check it against the name constraints.
        subject = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "totemd web UI")])
        leaf = _builder(key, subject, issuer, now, LIFETIME)
        chain = roots[0].sign(leaf.add_extension(x509.SubjectAlternativeName(names), critical=False))
        for depth, (earlier, later) in enumerate(pairwise(roots)):
            chain += later.sign(_builder(earlier.key.public_key(), issuer, issuer, now, LIFETIME, depth))
        return chain


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _self_signed(
    key: ec.EllipticCurvePrivateKey, subject: x509.Name, scope: Sequence[str], now: datetime, path_length: int = 0
) -> x509.Certificate:
    names = [each for each in scope if "/" not in each]
    permitted: list[x509.GeneralName] = [x509.DNSName(name) for name in dict.fromkeys(n.lstrip(".") for n in names)]
    permitted += [x509.IPAddress(ip_network(each)) for each in scope if "/" in each]
    # A permitted name includes its subdomains, which for a node called "dev" would be a public top-level domain.
    excluded = [
        x509.DNSName(f".{name}")
        for name in names
        if not any(other.endswith(f".{name}") or (other[0] == "." and name.endswith(other)) for other in names)
        and name[0] != "."
    ]
    begin = min(now, EARLIEST)
    end = max(now, EARLIEST) + AUTHORITY_LIFETIME
    return (
        _builder(key.public_key(), subject, subject, begin, end - begin, path_length)
        .add_extension(x509.NameConstraints(permitted, excluded or None), critical=True)
        .sign(key, hashes.SHA256())
    )


def _builder(
    key: ec.EllipticCurvePublicKey,
    subject: x509.Name,
    issuer: x509.Name,
    now: datetime,
    lifetime: timedelta,
    path_length: int | None = None,
) -> x509.CertificateBuilder:
    is_authority = path_length is not None
    usage = x509.KeyUsage(
        digital_signature=not is_authority,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_TOLERANCE)
        .not_valid_after(now + lifetime)
        .add_extension(x509.BasicConstraints(is_authority, path_length), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )
