"""Self-signed TLS certificates for joining nodes, the witness and the web UI.

Peers verify a certificate by its fingerprint, which is part of a join ticket or printed by `totemctl web login`.
"""

import os
import ssl
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from ipaddress import ip_address
from pathlib import Path
from typing import Final

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec
lazy from cryptography.x509 import GeneralName
lazy from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from totemd.errors import MachineError
from totemd.host.state import read_file, replace_file

CERTIFICATE_FILE: Final = "join_certificate.pem"
"""The file in the state directory (mode 0600) with the TLS key and certificate for enrolling new cluster nodes."""

FILE_SIZE_MAX: Final = 65536

PINNED_LIFETIME: Final = timedelta(days=100 * 365)
BROWSER_LIFETIME: Final = timedelta(days=820)
"""Apple's systems refuse a server certificate that is valid for more than 825 days."""


def open_certificate(state_dir: Path, name: str = CERTIFICATE_FILE) -> tuple[ssl.SSLContext, bytes]:
    """Load or create the certificate file `name`. Return (a TLS server context, the SHA-256 fingerprint).

    This blocks on disk IO, and raises MachineError on failure.
    """
    file = state_dir / name
    found = own_certificate(file)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Each join uses its own connection, so TLS session resumption would only cost memory.
    context.num_tickets = 0
    try:
        context.load_cert_chain(file)
    except (ssl.SSLError, OSError) as error:
        raise MachineError(
            f"the TLS certificate {file} cannot be used: {error}; remove it to generate a new one"
        ) from error
    return context, found


def own_certificate(file: Path, names: Iterable[str] = ()) -> bytes:
    """Return the SHA-256 fingerprint of the certificate in `file`, which also holds the private key.

    If there is no usable certificate, create one for the host names or addresses in `names`. This blocks on disk IO,
    and raises MachineError on failure. One with names is for browsers, and expires.
    """
    data = read_file(file, FILE_SIZE_MAX)
    if data is None or not _is_usable(data):
        data = _generate(names)
        replace_file(file, data, 0o600)
    return fingerprint(data)


def fingerprint(pem: bytes) -> bytes:
    """Return the SHA-256 fingerprint of the first certificate in a PEM file."""
    text = pem.decode("ascii")
    begin = text.index(ssl.PEM_HEADER)
    end = text.index(ssl.PEM_FOOTER, begin) + len(ssl.PEM_FOOTER)
    return sha256(ssl.PEM_cert_to_DER_cert(text[begin:end])).digest()


def _is_usable(pem: bytes) -> bool:
    try:
        fingerprint(pem)
    except ValueError:
        return False
    return True


def _generate(names: Iterable[str]) -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "totemd")])
    hosts = [_host(name) for name in names]
    # Nodes and witnesses check neither the subject nor the dates: a join ticket carries its own expiry.
    begin = datetime.now(UTC) - timedelta(days=1 if hosts else 365)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(int.from_bytes(os.urandom(16), "big") | 1)
        .not_valid_before(begin)
        .not_valid_after(begin + (BROWSER_LIFETIME if hosts else PINNED_LIFETIME))
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    )
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
    certificate = builder.sign(key, hashes.SHA256())
    secret = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return secret + certificate.public_bytes(serialization.Encoding.PEM)


def _host(name: str) -> GeneralName:
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)
