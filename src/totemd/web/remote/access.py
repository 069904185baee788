"""Decides where the web service listens, and with which certificate.

The options of `totemctl web serve` take precedence over the cluster's settings.
"""

import socket
import ssl
from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from cryptography import x509

from totemd.admin.errors import CommandError
from totemd.errors import MachineError
from totemd.host.addresses import machine_addresses
from totemd.host.certificates import own_certificate
from totemd.host.web.expiry import publish_expiry
from totemd.host.web.settings import as_hosts, link_to
from totemd.web.remote.cluster import ClusterAccess, is_due
from totemd.web.remote.pem import Certificate, read_files

EVERYWHERE: Final = ""
"""The address that stands for all IPv4 and IPv6 addresses."""

_SELF_SIGNED: Final = "certificate.pem"


class Access:
    """The current address, certificates and host names of the web service. `refresh` updates them."""

    def __init__(self, options: Namespace, log: Callable[[str], None]) -> None:
        """Check the options, and load their certificate. May raise CommandError or MachineError."""
        self._options = options
        self._log = log
        try:
            self._listen = ip_address(options.listen)
        except ValueError:
            raise CommandError(
                f"invalid --listen {options.listen}: expected an IP address, such as 127.0.0.1, or 0.0.0.0 for all "
                "interfaces"
            ) from None
        if options.key is not None and options.certificate is None:
            raise CommandError("--key needs --certificate", "usage")
        self._own_names = ["localhost", socket.gethostname(), *options.name]
        self._files: dict[Path, bytes] = {}
        self._given: Certificate | None = None
        self._self_signed: Certificate | None = None
        if options.certificate is not None:
            self._load_given()
        elif not self._listen.is_loopback:
            self._self_signed = self._load_self_signed()
        self.cluster = ClusterAccess(options.state_dir, options.run_dir, options.socket, options.name, log)
        self.problem = ""
        """Why a certificate could not be loaded or renewed."""
        self.names: set[str] = set()
        """The names that a request's Host header may have. This set is updated in place."""

    async def refresh(self) -> None:
        """Follow changes of the cluster's settings and of the certificate's files."""
        await self.cluster.refresh()
        self.problem = self.cluster.problem
        if self._given is not None:
            try:
                self._load_given()
            except CommandError as error:
                # A renewal may have replaced only one of two files so far.
                self.problem = f"keeping the previous certificate: {error}"
        if self._self_signed is not None and _is_ours(self._self_signed):
            try:
                self._renew_self_signed(self._self_signed)
            except (CommandError, MachineError, OSError) as error:
                self.problem = f"cannot renew the self-signed certificate: {error}"
        issued = self.cluster.issued
        names = {name.lower().rstrip(".") for name in self._own_names}
        names |= {*(issued.hosts + issued.node if issued else ()), *(self._given.hosts if self._given else ())}
        self.names.intersection_update(names)
        self.names.update(names)
        if served := self.certificate():
            end = int(served.leaf.not_valid_after_utc.timestamp())
            publish_expiry(end, end - int(served.leaf.not_valid_before_utc.timestamp()))
        else:
            publish_expiry(None)

    @property
    def binding(self) -> tuple[str, int]:
        """The address and port to listen on."""
        issued, options = self.cluster.issued, self._options
        address = EVERYWHERE if issued and "listen" not in options.overrides else options.listen
        return address, issued.settings.port if issued and "port" not in options.overrides else options.port

    @property
    def own_address(self) -> str:
        """The address to listen on while remote access is disabled."""
        return str(self._options.listen)

    def is_local(self, own: str, peer: str) -> bool:
        """Return whether a connection between these addresses may use plain HTTP."""
        # "localhost" may resolve to ::1, which refuses connections only while remote access is disabled.
        allowed = (str(self._listen),) if "listen" in self._options.overrides else (str(self._listen), "::1")
        return self._listen.is_loopback and own in allowed and ip_address(peer).is_loopback

    def certificate(self, host: str = "") -> Certificate | None:
        """Return the certificate for a browser that connects to `host`, or None if the service has no TLS."""
        offered = [self._given] if self._given else [*self.cluster.certificates, *filter(None, [self._self_signed])]
        return next((one for one in offered if host in one.hosts), offered[0] if offered else None)

    def context(self, own: str) -> ssl.SSLContext | None:
        """Return the TLS context for a connection to the address `own`. It switches by the browser's SNI."""
        certificate = self.certificate(own)
        if certificate is None:
            return None
        certificate.context.sni_callback = self._select_by_name
        return certificate.context

    def _select_by_name(self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: object) -> None:
        if name and (certificate := self.certificate(name.lower())):
            connection.context = certificate.context

    def link(self, port: int) -> tuple[str, str]:
        """Return the URL of this node's web UI, and the fingerprint of its certificate; "" for plain HTTP."""
        issued, certificate = self.cluster.issued, self.certificate()
        if certificate is None or (issued is None and self._listen.is_loopback):
            # Avoid "localhost", because another user could listen on its other address (IPv4 or IPv6).
            return link_to(str(self._listen), port, "http"), ""
        if self._options.name:
            host = self._options.name[-1]
        else:
            is_bound = "listen" in self._options.overrides and not self._listen.is_unspecified
            hosts = (
                [str(self._listen)] if is_bound else [*(issued.node if issued else ()), socket.gethostname().lower()]
            )
            named = [each for each in certificate.hosts if "*" not in each] if self._given else []
            host = next((each for each in hosts if each in certificate.hosts), (*named, *hosts)[0])
        return link_to(host, port), (self.certificate(host) or certificate).fingerprint

    def _load_given(self) -> None:
        files = read_files(self._options.certificate, self._options.key)
        if files == self._files:
            return
        is_renewal, self._given, self._files = bool(self._files), Certificate(files, self._options.run_dir), files
        if is_renewal:
            self._log(f"now serving the certificate with the SHA-256 fingerprint {self._given.fingerprint}")
        if (end := self._given.leaf.not_valid_after_utc) < datetime.now(UTC):
            self._log(
                f"the certificate in {self._options.certificate} expired on {end:%Y-%m-%d}: browsers will refuse it"
            )

    def _renew_self_signed(self, current: Certificate) -> None:
        """Clients pin the certificate. So the former one is kept, and returns if only a wrong clock had ended it."""
        file = self._options.state_dir / _SELF_SIGNED
        former = file.with_suffix(".former")
        if _holds_current_certificate(former):
            former.replace(file)
        elif is_due(current.leaf):
            with suppress(FileNotFoundError):
                file.replace(former)
        else:
            return
        self._self_signed = self._load_self_signed()
        self._log(f"the renewed certificate has the SHA-256 fingerprint {self._self_signed.fingerprint}")

    def _load_self_signed(self) -> Certificate:
        file = self._options.state_dir / _SELF_SIGNED
        self._options.state_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        addresses = [str(self._listen)]
        with suppress(MachineError):
            addresses = machine_addresses() if self._listen.is_unspecified else addresses
        own_certificate(file, as_hosts([*self._own_names, *addresses]))
        return Certificate(read_files(file, None), self._options.run_dir)


def _holds_current_certificate(file: Path) -> bool:
    with suppress(FileNotFoundError, ValueError):
        return not is_due(x509.load_pem_x509_certificate(file.read_bytes()))
    return False


def _is_ours(certificate: Certificate) -> bool:
    # An administrator may have put another certificate in its place.
    return certificate.leaf.issuer.rfc4514_string() == "CN=totemd"
