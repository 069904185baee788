"""Signs the web service's certificates, so that a process that faces the network never has the authority's key."""

from typing import Final

from totemd.files.core.errors import FileError
from totemd.files.reserved import WEB_KEY
from totemd.files.store.requests import Answer, Handler, Request
from totemd.host.shortage.threads import in_thread
from totemd.ids import WEB_USER
from totemd.ipc.native.arguments import BYTES, Argument, Arguments, Kind


class WebRequests(Handler):
    """Answers the web service's request for a certificate."""

    async def web_certificate(self, given: Arguments, ident: int) -> Answer:
        """Return a certificate of the cluster's authority. This needs no quorum."""
        if self._token is not None or not (self._caller.is_root or self._caller.user == WEB_USER):
            raise FileError("access", f"only root and the user {WEB_USER} may request a certificate")
        entry = self._store.view.tree.find(WEB_KEY)
        if entry is None:
            raise FileError("not_found", f"{WEB_KEY} is missing: run totemctl web enable")
        # Loading the library would stall the other clients.
        return {"certificate": await in_thread(self._hooks.sign, entry.data, given["key"], given["hosts"])}


def _list(value: object) -> list[object]:
    if type(value) is not list:
        raise ValueError
    return value


WEB_CERTIFICATE: Final = Request(
    "web_certificate",
    (Argument("key", BYTES), Argument("hosts", Kind("a list of names and addresses", _list))),
    WebRequests.web_certificate,
    waits=True,
)
