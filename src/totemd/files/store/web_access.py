"""Signs the web service's certificates, so that a process that faces the network never has the authority's key.

API tokens can neither read that key nor change the settings of remote access or the firewall, whatever their role.
"""

from datetime import UTC, datetime
from typing import Final

from totemd.config.uidgid import WEB_USER
from totemd.files.core.entry import split
from totemd.files.core.errors import FileError
from totemd.files.core.rights import targets_of
from totemd.files.core.steps import CheckVersion, Remove, Step
from totemd.files.core.tree import Tree
from totemd.files.store.requests import Answer, Handler, Request
from totemd.firewall.shared import ROOT as FIREWALL
from totemd.host.shortage.threads import in_thread
from totemd.host.web.settings import HOSTS_MAX, KEY, ROOT, as_host
from totemd.ipc.native.arguments import BYTES, Argument, Arguments, Kind


def check_token_step(tree: Tree, step: Step) -> None:
    """Raise FileError if an API token's step would change the files of remote access or of the firewall."""
    for target in () if isinstance(step, CheckVersion) else targets_of(step):
        names = tree.names_of(tree.at(target)) if isinstance(target, int) else split(target)
        removes_key = isinstance(step, Remove) and names == split(KEY)[:1] and tree.find(KEY) is not None
        if names[:1] == split(ROOT) or names == split(KEY) or removes_key:
            raise FileError("access", f"only root on a node may change {ROOT} and {KEY}: see totemctl web enable")
        if names[:1] == split(FIREWALL):
            raise FileError("access", f"only root on a node may change {FIREWALL}: see totemctl firewall")


class WebRequests(Handler):
    """Answers the web service's request for a certificate."""

    async def web_certificate(self, given: Arguments, ident: int) -> Answer:
        """Return a certificate of the cluster's authority. This needs no quorum."""
        if self._token is not None or not (self._caller.is_root or self._caller.user == WEB_USER):
            raise FileError("access", f"only root and the user {WEB_USER} may request a certificate")
        entry = self._store.view.tree.find(KEY)
        if entry is None:
            raise FileError("not_found", f"{KEY} is missing: run totemctl web enable")
        # Loading the library would stall the other clients.
        return {"certificate": await in_thread(_issue, entry.data, given["key"], given["hosts"])}


def _issue(key_file: bytes, public_key: bytes, hosts: list[str]) -> bytes:
    from totemd.host.web.authority import Authority

    try:
        authority = Authority.decode(key_file)
    except ValueError:
        raise FileError("invalid", f"{KEY} is damaged: run totemctl web enable --new-authority") from None
    try:
        return authority.issue(public_key, hosts, datetime.now(UTC))
    except ValueError:
        raise FileError("invalid", "cannot sign the key: expected an EC public key in DER") from None


def _hosts(value: object) -> list[str]:
    if type(value) is not list or not 1 <= len(value) <= HOSTS_MAX:
        raise ValueError
    if any(type(host) is not str or len(host) > 253 or as_host(host) != host for host in value):
        raise ValueError
    return value


WEB_CERTIFICATE: Final = Request(
    "web_certificate",
    (Argument("key", BYTES), Argument("hosts", Kind(f"a list of 1 to {HOSTS_MAX} names and addresses", _hosts))),
    WebRequests.web_certificate,
    waits=True,
)
