"""Follows the cluster's settings for remote access, and keeps this node's certificates current."""

import socket
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import trio
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from totemd.admin.errors import CommandError
from totemd.admin.web_access import floating_addresses, node_hosts
from totemd.client import AsyncFiles, open_client
from totemd.client._async import connected
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import socket_path
from totemd.client.records import as_map
from totemd.client.requests import Request
from totemd.documents import InvalidDocument, decode, encode
from totemd.errors import MachineError, TotemdError
from totemd.files.trust import root_only
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.host.addresses import machine_addresses
from totemd.host.state import read_file, replace_file
from totemd.host.web.authority import key_text, new_key
from totemd.host.web.settings import HOSTS_MAX, ROOT, SETTINGS, Settings, as_hosts, in_scope
from totemd.record import record
from totemd.web.remote.pem import FILE_BYTES_MAX, Certificate

STATE_FILE: Final = "cluster_certificates.json"
RENEW_BEFORE: Final = timedelta(days=20)
TIMEOUT_S: Final = 5.0


@record
class Issued:
    """The content of STATE_FILE, with which the service can start while the store is down."""

    settings: Settings
    node: tuple[str, ...]
    """This node's addresses and names in the configuration."""
    hosts: tuple[str, ...]
    key: str
    certificates: tuple[str, ...]


def is_due(leaf: x509.Certificate) -> bool:
    """Return whether a certificate expires soon, or is not valid yet."""
    return not leaf.not_valid_before_utc <= datetime.now(UTC) <= leaf.not_valid_after_utc - RENEW_BEFORE


def open_store() -> AbstractAsyncContextManager[AsyncFiles]:
    """Connect to the local store as the web service's own user."""
    return connected(AsyncFiles(socket_path(None, TOTEMD_FILES), "totemctl web", reconnect=False))


class ClusterAccess:
    """This node's share of `totemctl web enable`. `issued` is None while remote access is disabled.

    `certificates` starts with the one for the authority's first scope. Each host beyond that scope has a certificate
    of its own: a browser that has only the first scope would reject a certificate that lists such a host.
    """

    def __init__(
        self,
        state_dir: Path,
        scratch: Path,
        daemon_socket: str | None,
        names: Sequence[str],
        log: Callable[[str], None],
    ) -> None:
        self._file = state_dir / STATE_FILE
        self._scratch = scratch
        self._daemon_socket = daemon_socket
        self._names = names
        self._log = log
        self.issued: Issued | None = None
        self.certificates: list[Certificate] = []
        self.is_disabled = False
        """Whether the store has said so. A store that is down says nothing."""
        self.problem = ""
        """Why the certificates are missing or out of date."""
        with suppress(TotemdError):
            if saved := read_file(self._file, FILE_BYTES_MAX):
                self._use(decode(Issued, saved))

    async def refresh(self) -> None:
        """Read the settings, and renew the certificates if needed. While the store is down, nothing changes."""
        try:
            with trio.move_on_after(TIMEOUT_S):
                async with open_store() as store:
                    await self._refresh(store)
                self.problem = ""
        except (Refused, CommandError, InvalidDocument, MachineError) as error:
            self.problem = f"cannot set up remote access: {error}"
        except TotemdClientError as error:
            if self.issued is not None and self._is_due():
                self.problem = f"cannot renew the certificate: {error}"

    async def _refresh(self, store: AsyncFiles) -> None:
        try:
            settings = await _read_settings(store)
        except InvalidDocument as error:
            self._forget()
            raise InvalidDocument(f"{SETTINGS}: {error}; run totemctl web enable") from None
        self.is_disabled = settings is None
        if settings is None:
            self._forget()
            return
        before = self.issued
        node = await self._node(settings) or (before.node if before else ())
        wanted = as_hosts([*node, *settings.names, *self._names, *await _floating(store)])
        local = as_hosts([socket.gethostname(), "localhost", "127.0.0.1", *sorted(machine_addresses())])
        hosts = tuple(host for host in dict.fromkeys(wanted + local) if in_scope(host, settings.scope))[:HOSTS_MAX]
        if before and (before.settings, before.hosts) == (settings, hosts) and not self._is_due():
            return
        key = new_key()
        public = key.public_key().public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        first = [host for host in hosts if in_scope(host, settings.first_scope)]
        groups = [first, *([host] for host in hosts if host not in first)]
        certificates = [await store.call(_certificate_request(public, group)) for group in groups]
        issued = Issued(settings, node, hosts, key_text(key).decode(), tuple(certificates))
        self._use(issued)
        self._log(f"the cluster's authority has signed a certificate for {', '.join(hosts)}")
        if missing := [host for host in wanted if host not in hosts]:
            self._log(f"the authority may not sign for {', '.join(missing)}: run totemctl web enable --name NAME")
        try:
            self._file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            await trio.to_thread.run_sync(replace_file, self._file, encode(issued))
        except (OSError, MachineError) as error:
            self._log(f"the certificate is in use, but was not saved: {error}")

    async def _node(self, settings: Settings) -> tuple[str, ...]:
        """Return this node's hosts, or nothing if the daemon does not answer."""
        with trio.move_on_after(TIMEOUT_S / 5), suppress(TotemdClientError):
            async with open_client(self._daemon_socket, name="totemctl web") as client:
                return tuple(node_hosts([node for node in await client.nodes() if node.local], settings.domains))
        return ()

    def _is_due(self) -> bool:
        return is_due(self.certificates[0].leaf)

    def _use(self, issued: Issued) -> None:
        if not issued.certificates:
            raise InvalidDocument("no certificate")
        texts = [(issued.key + each).encode() for each in issued.certificates]
        self.certificates = [Certificate({self._file: text}, self._scratch) for text in texts]
        self.issued = issued

    def _forget(self) -> None:
        self.issued, self.certificates = None, []
        with suppress(OSError):
            self._file.unlink()


async def watch_settings(changed: Callable[[], None]) -> None:
    """Call `changed` whenever the settings or the services' addresses may have changed."""

    async def watch(path: str) -> None:
        while True:
            with suppress(TotemdClientError):
                async with open_store() as store, store.watch(path) as changes:
                    changed()
                    async for change in changes:
                        if change.ends_transaction:
                            changed()
            await trio.sleep(TIMEOUT_S)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch, SETTINGS)
        nursery.start_soon(watch, DEFINITIONS)


async def _read_settings(store: AsyncFiles) -> Settings | None:
    try:
        entries = [await store.stat(ROOT), await store.get(SETTINGS)]
    except Refused as refusal:
        if refusal.code == "not_found":
            return None
        raise
    if root_only(entries) != entries:
        raise InvalidDocument("users other than root can change it")
    return decode(Settings, entries[1].data or b"")


async def _floating(store: AsyncFiles) -> list[str]:
    try:
        return floating_addresses((await store.read_tree(DEFINITIONS)).entries)
    except Refused as refusal:
        if refusal.code in ("not_found", "access"):
            return []
        raise


def _certificate_request(public_key: bytes, hosts: list[str]) -> Request[str]:
    arguments = {"key": public_key, "hosts": hosts}
    return Request("web_certificate", arguments, lambda value: bytes(as_map(value)["certificate"]).decode())
