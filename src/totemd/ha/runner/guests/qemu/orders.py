"""What nodes ask of a guest's receiver, and how the two ends of a stream agree on its key."""

import hmac
from collections.abc import Callable
from enum import StrEnum
from typing import Final

lazy from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from totemd.client import TotemdClientError, blocking, requests
from totemd.documents import decode, encode
from totemd.errors import OperatorError
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu.drives import Drive
from totemd.ids import NodeId
from totemd.ownership.migration import Durations
from totemd.record import record
from totemd.services.questions.topics import RECEIVER, Failure

ANSWER_S: Final = 45.0
"""Enough to start a QEMU on a busy host."""
CONFIRM_S: Final = 3.0
"""The guest stands still meanwhile."""


class Step(StrEnum):
    LOOK = "look"
    """Describe the guest's images. This needs no receiver."""
    OPEN = "open"
    """Start the receiver that the note invites, and wait for a stream."""
    CONFIRM = "confirm"
    """Say that all memory has arrived."""
    EXPLAIN = "explain"
    """Say why the receiver's QEMU has exited."""


class Verdict(StrEnum):
    DONE = "done"
    IMPOSSIBLE = "impossible"
    FAILED = "failed"
    GONE = "gone"
    """The node has no such receiver."""
    ABSENT = "absent"
    SILENT = "silent"


@record
class Order:
    """A question to the receiver `ident`."""

    step: Step
    service: str
    guest: str
    ident: str
    asker: NodeId = 0
    """The answering runner sets it."""
    token: int = 0
    """For OPEN, the source's fencing token."""
    digest: str = ""
    identity: str = ""
    """That of the guest's settings. If those are not published, `digest` decides."""
    accelerator: str = ""
    qemu_version: tuple[int, ...] = ()
    layout: str = ""
    """An encoded `Layout`."""
    public_key: str = ""
    paused_at: float = 0.0
    """For CONFIRM, when the guest stopped, on the receiver's clock."""
    drives: tuple[Drive, ...] = ()
    written: tuple[str, ...] = ()
    """For LOOK, those images of the `drives` that the guest can write."""

    durations: Durations = Durations()
    """For CONFIRM, those of the phases before the pause."""

    def validate(self) -> None:
        """Raise OperatorError if the guest's name is not allowed."""
        definition.check_name(self.guest)


@record
class Reply:
    verdict: Verdict = Verdict.DONE
    cause: str = ""
    address: str = ""
    port: int = 0
    public_key: str = ""
    now: float = 0.0
    """The receiver's clock."""
    marks: tuple[str, ...] = ()
    is_unforeseen: bool = False
    """For IMPOSSIBLE, see `Unforeseen`."""


type Ask = Callable[[NodeId, Order, float], Reply]


def ask(nodeid: NodeId, order: Order, timeout_s: float) -> Reply:
    """Send an order to a node's runner, through the daemon. Raises OperatorError."""
    try:
        with blocking.connect(name="totemd-services", timeout_s=timeout_s + 1) as daemon:
            (answer,) = daemon.call(requests.ask(RECEIVER, encode(order), [nodeid], timeout_s))
    except TotemdClientError as error:
        return Reply(Verdict.SILENT, str(error))
    if answer.failure in (Failure.ABSENT, Failure.LEFT):
        return Reply(Verdict.ABSENT, answer.text)
    if answer.failure == Failure.UNSUPPORTED:
        return Reply(Verdict.IMPOSSIBLE, answer.text)
    if answer.failure:
        return Reply(Verdict.SILENT, answer.text)
    return decode(Reply, answer.data)


class KeyShare:
    """One end of an ephemeral X25519 exchange. Every member sees a question, but cannot derive the key from it."""

    def __init__(self) -> None:
        self._private_key = X25519PrivateKey.generate()
        self.public_key = self._private_key.public_key().public_bytes_raw().hex()

    def derive(self, other_public_key: str) -> bytes:
        """Return the stream's key. Raises OperatorError."""
        try:
            secret = self._private_key.exchange(X25519PublicKey.from_public_bytes(bytes.fromhex(other_public_key)))
        except ValueError:
            raise OperatorError("the other node's public key is unusable") from None
        context = " ".join(["totemd migration 1", *sorted([self.public_key, other_public_key])])
        return hmac.digest(context.encode(), secret, "sha256")
