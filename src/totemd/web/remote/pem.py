"""Reads a TLS certificate, its chain and its key from PEM files, in any order."""

import base64
import re
import shlex
import ssl
import stat
from collections.abc import Mapping
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from totemd.admin.errors import CommandError
from totemd.host.paths import path_is_dir
from totemd.host.web.authority import PEM, fingerprint_text
from totemd.written import normalized

FILE_BYTES_MAX: Final = 1024 * 1024

_BEGIN: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----")


class Certificate:
    """A certificate that is ready to be served."""

    def __init__(self, files: Mapping[Path, bytes], scratch: Path) -> None:
        """Parse the contents of `files`. `scratch` is a directory for a temporary file. May raise CommandError."""
        key, chain = _parse(files)
        self.leaf = chain[0]
        self.fingerprint = fingerprint_text(self.leaf)
        self.hosts = _hosts_of(self.leaf)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_2
        self.context.set_ciphers("ECDHE+AESGCM")
        self.context.set_alpn_protocols(["http/1.1"])
        try:
            # The ssl module reads only files.
            with NamedTemporaryFile(dir=scratch if path_is_dir(scratch) else None, buffering=0) as file:
                secret = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
                file.write(secret + b"".join(each.public_bytes(PEM) for each in chain))
                self.context.load_cert_chain(file.name)
        except ssl.SSLError as error:
            reason = (error.reason or str(error)).lower().replace("_", " ")
            raise CommandError(f"OpenSSL refuses the certificate in {next(iter(files))}: {reason}") from None
        except OSError as error:
            raise CommandError(f"cannot write a temporary file in {scratch}: {error.strerror}") from None


def read_files(certificate: Path, key: Path | None) -> dict[Path, bytes]:
    """Return the contents of the files given as --certificate and --key. May raise CommandError."""
    files = {certificate: _read(certificate)}
    if key is None and certificate.name == "fullchain.pem" and b"PRIVATE KEY" not in files[certificate]:
        key = certificate.with_name("privkey.pem")
    return files if key is None else {**files, key: _read(key)}


def _read(path: Path) -> bytes:
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            raise CommandError(f"{path} is not a file: expected a PEM file, such as fullchain.pem")
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except PermissionError:
        raise CommandError(
            f"cannot read {path}: permission denied. In totemd-web.service, pass the file with LoadCredential=; "
            "see 'Your own certificate' in the manual's page on the web UI"
        ) from None
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}") from None
    if len(data) > FILE_BYTES_MAX:
        raise CommandError(f"{path} is too large for a PEM file: the limit is {FILE_BYTES_MAX} bytes")
    return data


def _blocks(path: Path, data: bytes) -> list[tuple[str, str]]:
    """Return the label and the body of each PEM block. Text between the blocks is ignored."""
    # PEM is ASCII, but the text around it may have any encoding.
    _, *parts = _BEGIN.split(normalized(data.decode("ascii", "ignore")))
    if not parts:
        name = shlex.quote(str(path))
        raise CommandError(
            f"{path} is not a PEM file: it has no line that starts with -----BEGIN. Save a text file as UTF-8. "
            f"Convert a DER certificate with `openssl x509 -inform der -in {name}`, "
            f"and PKCS#12 with `openssl pkcs12 -nodes -in {name}`"
        )
    blocks = []
    for label, rest in zip(parts[::2], parts[1::2], strict=True):
        body, end, _ = rest.partition(f"-----END {label}-----")
        if not end:
            raise CommandError(f"{path} is incomplete: the line -----END {label}----- is missing")
        blocks.append((label, body))
    return blocks


def _parse(files: Mapping[Path, bytes]) -> tuple[PrivateKeyTypes, list[x509.Certificate]]:
    """Return the key and its chain, leaf first."""
    keys, certificates = [], []
    for path, data in files.items():
        for label, body in _blocks(path, data):
            if label == "ENCRYPTED PRIVATE KEY" or "DEK-Info:" in body:
                raise CommandError(
                    f"the key in {path} has a passphrase: remove it with "
                    f"`openssl pkey -in {shlex.quote(str(path))} -out key.pem`, and pass --key key.pem"
                )
            try:
                if label.endswith("PRIVATE KEY"):
                    keys.append(serialization.load_der_private_key(_der(body), None))
                elif label in ("CERTIFICATE", "X509 CERTIFICATE"):
                    certificates.append(_certificate(_der(body)))
            except ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion:
                raise CommandError(f"the block {label} in {path} is damaged, or of an unsupported type") from None
    where = " and ".join(map(str, files))
    if not certificates:
        raise CommandError(f"there is no certificate in {where}: expected a block -----BEGIN CERTIFICATE-----")
    if not keys:
        raise CommandError(f"there is no private key in {where}: pass the key's file with --key")
    pairs = [(key, each) for key in keys for each in certificates if each.public_key() == key.public_key()]
    if not pairs:
        raise CommandError(f"the private key does not belong to any certificate in {where}")
    issuers = {each.issuer for each in certificates if each.issuer != each.subject}
    key, leaf = max(pairs, key=lambda pair: (pair[1].subject not in issuers, pair[1].not_valid_after_utc))
    chain = [leaf]
    for link in chain:
        if link.issuer != link.subject:
            chain += [each for each in dict.fromkeys(certificates) if each.subject == link.issuer and each not in chain]
    return key, chain


def _certificate(der: bytes) -> x509.Certificate:
    certificate = x509.load_der_x509_certificate(der)
    # These parts are parsed on first use, which may fail.
    _ = certificate.public_key(), certificate.subject, certificate.issuer
    return certificate


def _der(body: str) -> bytes:
    return base64.b64decode("".join(body.split()), validate=True)


def _hosts_of(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError:
        return []
    addresses = names.get_values_for_type(x509.IPAddress)
    return [*(name.lower() for name in names.get_values_for_type(x509.DNSName)), *map(str, addresses)]
