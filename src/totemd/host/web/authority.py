"""The cluster's certificate authority for the web UI.

A browser that trusts an authority believes it about any site. This one therefore has name constraints, and can sign
only server certificates. To widen its scope, it gets a new certificate with the same key and subject.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from ipaddress import ip_address, ip_network
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from totemd.host.web.settings import KEY_MARK, in_scope, is_address

AUTHORITY_LIFETIME: Final = timedelta(days=20 * 365)
LIFETIME: Final = timedelta(days=30)
CLOCK_TOLERANCE: Final = timedelta(days=1)

PRIVATE_NETWORKS: Final = (
    *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "198.18.0.0/15", "127.0.0.0/8"),
    *("192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "fc00::/7", "2001:db8::/32", "::1/128"),
)
"""In every scope, so that later nodes and floating addresses are covered. No public site is in these networks."""

PEM: Final = serialization.Encoding.PEM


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


class Authority:
    """The authority's key and its first certificate."""

    def __init__(self, key: ec.EllipticCurvePrivateKey, first: x509.Certificate) -> None:
        self._key = key
        self.first = first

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
        try:
            key, first = serialization.load_pem_private_key(data, None), x509.load_pem_x509_certificate(data)
            scope_of(first)
        except (TypeError, UnsupportedAlgorithm, x509.ExtensionNotFound) as error:
            raise ValueError(str(error)) from None
        matches = isinstance(key, ec.EllipticCurvePrivateKey) and key.public_key() == first.public_key()
        if not (matches and data.startswith(KEY_MARK)):
            raise ValueError("it was not written by totemctl web enable")
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        return cls(key, first)

    def encode(self) -> bytes:
        """Return the content of the key file."""
        return KEY_MARK + key_text(self._key) + self.first.public_bytes(PEM)

    def certificate(self, scope: Sequence[str], now: datetime) -> x509.Certificate:
        """Make another certificate for the authority itself."""
        return _self_signed(self._key, self.first.subject, scope, now)

    def issue(self, public_key: bytes, hosts: Sequence[str], now: datetime) -> bytes:
        """Return a server certificate for `hosts` as PEM. Raise ValueError if the DER `public_key` is invalid."""
        try:
            key = serialization.load_der_public_key(public_key)
        except UnsupportedAlgorithm as error:
            raise ValueError(str(error)) from None
        if not isinstance(key, ec.EllipticCurvePublicKey):
            raise ValueError("expected an EC public key")
        names = [x509.IPAddress(ip_address(host)) if is_address(host) else x509.DNSName(host) for host in hosts]
        return (
            _builder(key, _subject("totemd web UI"), self.first.subject, now, LIFETIME, is_authority=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .sign(self._key, hashes.SHA256())
            .public_bytes(PEM)
        )


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _self_signed(
    key: ec.EllipticCurvePrivateKey, subject: x509.Name, scope: Sequence[str], now: datetime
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
    return (
        _builder(key.public_key(), subject, subject, now, AUTHORITY_LIFETIME, is_authority=True)
        .add_extension(x509.NameConstraints(permitted, excluded or None), critical=True)
        .sign(key, hashes.SHA256())
    )


def _builder(
    key: ec.EllipticCurvePublicKey,
    subject: x509.Name,
    issuer: x509.Name,
    now: datetime,
    lifetime: timedelta,
    *,
    is_authority: bool,
) -> x509.CertificateBuilder:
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
        .add_extension(x509.BasicConstraints(is_authority, 0 if is_authority else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )
