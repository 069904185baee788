"""Signs the web service's certificates on behalf of the store."""

from datetime import UTC, datetime

from totemd.files.core.errors import FileError
from totemd.host.web.settings import HOSTS_MAX, KEY, as_host
from totemd.ipc.native.arguments import BadRequest
lazy from totemd.host.web.authority import Authority


def sign(key_file: bytes, public_key: bytes, hosts: list[object]) -> bytes:
    """Return a server certificate for a client's key and hosts. Raise BadRequest or FileError."""
    valid = [host for host in hosts[:HOSTS_MAX] if type(host) is str and len(host) <= 253 and as_host(host) == host]
    if not hosts or valid != hosts:
        raise BadRequest(f'web_certificate: argument "hosts" must be a list of 1 to {HOSTS_MAX} names and addresses')
    try:
        authority = Authority.decode(key_file)
    except ValueError:
        raise FileError("invalid", f"{KEY} is damaged: run totemctl web enable --new-authority") from None
    try:
        return authority.issue(public_key, valid, datetime.now(UTC))
    except ValueError:
        raise FileError("invalid", "cannot sign the key: expected an EC public key in DER") from None
