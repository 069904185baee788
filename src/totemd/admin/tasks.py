"""Makes a change with an id happen once, for totemctl and the HTTP API. The daemons' side is `services.tasks`.

The daemons see only digests and an encrypted result, so a new token or ticket opens only for who has the id.
"""

import hmac
import json
import os
import re
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from totemd.client._decoding import decode
from totemd.client.blocking import BlockingClient
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.protocol import LEDGER, Ledger
from totemd.client.records import nothing
from totemd.client.requests import Request
from totemd.diagnosis.names import names_of, node_label
from totemd.errors import printable
from totemd.ids import NodeId
from totemd.limits import TASK_PROGRESS_MAX, TASK_RESULT_BYTES_MAX
from totemd.record import record
from totemd.services.api_roles import RIGHTS

ID_PATTERN: Final = r"[A-Za-z0-9_.:=+@~-]{1,128}"
POLL_S: Final = 0.5
ANSWER_S: Final = 25.0
_NONCE_BYTES: Final = 12
_PLAIN_BYTES_MAX: Final = 16 * 1024 * 1024
_READS: Final = (
    "authenticate cluster_tickets config_history config_show config_validate files_announced files_barrier "
    "files_history files_history_get files_old files_old_at files_old_get files_outcome flight_record history "
    "history_track hosts link_matrix member_records metrics nodes ping stats stop_intent token_announce token_list "
    "track "
)
_HARMLESS: Final = {*_READS.split(), *(name for name in RIGHTS if RIGHTS[name].role == "viewer")} - {"ask"}
"""The requests that leave nothing behind. Any other counts as a change."""


@record
class Earlier:
    """What the cluster knows about an id."""

    state: str
    request: bytes
    nodeid: NodeId
    progress: str
    result: bytes


class Task:
    """One caller's change. It counts as running until `finish`, or until the connection `daemon` ends."""

    def __init__(self, daemon: BlockingClient, ident: str, secret: str = "") -> None:
        if not re.fullmatch(ID_PATTERN, ident):
            text = f"invalid change id {ident[:130]!r}: expected 1 to 128 letters, digits and _.:=+@~-, such as a UUID"
            raise Refused("bad_request", text)
        self.ident = ident
        self._daemon = daemon
        self._seed = f"{secret} {ident}".encode()
        self._progress = ""
        self._ledger = Ledger()

    def _digest(self, text: str) -> bytes:
        return hmac.digest(self._seed, text.encode(), "sha256")

    def _ask(self, do: str, retries: int = 2, /, **arguments: object) -> Earlier | None:
        if do == "task_begin":
            arguments["attempt"] = os.urandom(16)
        request = Request(do, {"key": self._digest("key"), **arguments}, lambda it: decode(Earlier, it) if it else None)
        try:
            return self._daemon.call(request, timeout_s=None if arguments.get("fresh") else ANSWER_S)
        except Refused as refusal:
            # A member may have left while it was asked, possibly because of this very change.
            if refusal.code != "busy" or not retries:
                raise
        return self._ask(do, retries - 1, **arguments)

    def begin(self, request: object, *, is_fresh: bool = False) -> Earlier | None:
        """Claim the id for `request`, which is JSON. Return the earlier attempt, or None if the caller is to act."""
        digest = self._digest(json.dumps([request], sort_keys=True))
        earlier = self._ask("task_begin", request=digest, fresh=is_fresh)
        if earlier and earlier.request != digest:
            raise Refused("invalid", f"the change id {self.ident} was used for a different request: choose a new one")
        return earlier

    def find(self) -> Earlier:
        """Return the latest attempt, or raise Refused."""
        if earlier := self._ask("task_get"):
            return earlier
        raise Refused("not_exist", f"no member remembers a change of yours with the id {self.ident}")

    def result_of(self, earlier: Earlier) -> Any:
        """Return the result of an attempt that has ended. Raise Refused if it has left none."""
        with suppress(InvalidTag, ValueError, zlib.error):
            nonce, sealed = earlier.result[:_NONCE_BYTES], earlier.result[_NONCE_BYTES:]
            packed = AESGCM(self._digest("result")).decrypt(nonce, sealed, None)
            return json.loads(zlib.decompressobj().decompress(packed, _PLAIN_BYTES_MAX))
        where = node_label(earlier.nodeid, names_of(self._daemon.nodes()))
        what = "was interrupted" if earlier.state == "lost" else "had a result that is too large to keep"
        raise Refused(
            "open",
            f"the outcome is unknown: this change began on {where} and {what}. "
            "It is not run again: check the cluster's state, and use a new id if necessary",
        )

    def has_private_ring(self) -> bool:
        """Return whether it is certain that only members can read the ring's messages."""
        with suppress(TotemdClientError):
            active = self._daemon.status().configuration
            return bool(active and active.cluster_id and active.sealed)
        return False

    @contextmanager
    def acting(self) -> Iterator[None]:
        """Count the requests in the `with` block as part of the change."""
        token = LEDGER.set(self._ledger)
        try:
            yield
        finally:
            LEDGER.reset(token)

    def may_have_acted(self) -> bool:
        """Return False if it is certain that nothing has changed. An error speaks only for the last request."""
        return bool({*self._ledger.unanswered.values(), *self._ledger.accepted} - _HARMLESS)

    def report(self, progress: str) -> None:
        """Publish the step that the change has reached."""
        if progress != self._progress:
            self._progress = progress
            self._update(state="running", progress=printable(progress)[:TASK_PROGRESS_MAX])

    def promise(self, result: object) -> None:
        """Leave the result that holds if this node's daemon exits before `finish`."""
        self._update(state="promised", result=self._seal(result))

    def finish(self, result: object, *, is_void: bool) -> bool:
        """Leave the result; return whether that worked. With `is_void`, a repeat may run if nothing has changed."""
        return self._update(
            state="void" if is_void and not self.may_have_acted() else "done", result=self._seal(result)
        )

    def _seal(self, result: object) -> bytes:
        nonce = os.urandom(_NONCE_BYTES)
        sealed = nonce + AESGCM(self._digest("result")).encrypt(nonce, zlib.compress(json.dumps(result).encode()), None)
        return sealed if len(sealed) <= TASK_RESULT_BYTES_MAX else b""

    def _update(self, **arguments: object) -> bool:
        # The change must not fail for this. At worst, a repeat is told that the outcome is unknown.
        with suppress(TotemdClientError):
            self._daemon.call(Request("task_update", arguments, nothing))
            return True
        return False
