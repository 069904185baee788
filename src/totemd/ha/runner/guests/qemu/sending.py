"""Hands a guest's memory over to a receiver on another node, or takes that back, by `ha.core.guests.handover`."""

import secrets
import time
from collections.abc import Callable
from pathlib import Path

from totemd.client._files import Files
from totemd.documents import encode
from totemd.errors import OperatorError
from totemd.ha.core.guests.handover import Commitment, source_may_continue
from totemd.ha.runner.guests.qemu import channel, diskless, runs, runtime, transfer
from totemd.ha.runner.guests.qemu.diskless import Immovable, Unforeseen
from totemd.ha.runner.guests.qemu.orders import ANSWER_S, CONFIRM_S, Ask, KeyShare, Order, Reply, Step, Verdict
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.runs import Holder, Note
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ids import NodeId
from totemd.ownership.migration import Durations
from totemd.record import replace


class Unconfirmed(OperatorError):
    """The target does not say that all memory has arrived."""


class Handover:
    """One attempt. Call its methods in order; they raise OperatorError, OSError or TotemdClientError."""

    def __init__(
        self, files: Files, ask: Ask, service: str, guest: str, target: NodeId, began_at: float | None = None
    ) -> None:
        self._files = files
        self._ask = ask
        self._target = target
        self._order = Order(Step.OPEN, service, guest, secrets.token_hex(16))
        self._version = 0
        """That of the note with the invitation."""
        self._clock_offset_s = 0.0
        self._began_at = time.monotonic() if began_at is None else began_at
        self._durations = Durations()

    def invite(self, note: Note, version: int) -> None:
        """Replace this version of the note."""
        invitation = replace(note, invited=self._order.ident)
        self._version = runs.swap_note(self._files, self._order.guest, invitation, version)

    def copy(self, qemu: Qemu, running: Settings, token: int, report: Callable[[transfer.Progress], None]) -> float:
        """Copy all memory into a new receiver. Return when the guest stopped."""
        assert self._version
        version = qemu.version()
        service = runs.read_service(self._files, self._order.service)
        share = KeyShare()
        order = replace(
            self._order,
            token=token,
            digest=running.digest_for(version),
            identity=running.identity,
            accelerator=running.accelerator,
            qemu_version=version,
            layout=encode(diskless.describe(qemu)).decode().rstrip(),
            public_key=share.public_key,
        )
        offer = self._require(order, ANSWER_S)
        # The answer's delay makes the pause seem longer, never shorter.
        self._clock_offset_s = offer.now - time.monotonic()
        key = share.derive(offer.public_key)
        try:
            stream = channel.connect(offer.address, offer.port, key)
        except OSError as error:
            place = f"TCP port {offer.port} of {offer.address}"
            raise Unforeseen(f"{place} cannot be reached ({error}); check the target's firewall") from None
        limits = transfer.Limits(service.migration_timeout_s, service.migration_bandwidth_mbit * 1_000_000 // 8)
        prepared_at = time.monotonic()
        paused_at = transfer.send(qemu, stream, key, limits, report)
        self._durations = Durations(prepared_at - self._began_at, max(0.0, paused_at - prepared_at))
        return paused_at

    def confirm(self, paused_at: float) -> None:
        """Make sure that the receiver has loaded the memory, and that the target's runner is there to use it."""
        paused_at += self._clock_offset_s
        order = replace(self._order, step=Step.CONFIRM, paused_at=paused_at, durations=self._durations)
        reply = self._ask(self._target, order, CONFIRM_S)
        if reply.verdict is not Verdict.DONE:
            raise Unconfirmed(f"the target has failed: {reply.cause}")

    def name(self, note: Note) -> None:
        """Make the receiver's memory the state of the note's run."""
        # A note with a state says that the guest has memory, which a boot would lose.
        place = f"in the memory of node {self._target}"
        named = replace(note, state=place, invited="", holder=Holder(self._target, self._order.ident))
        runs.swap_note(self._files, self._order.guest, named, self._version)

    def explain(self) -> str:
        """Return why the receiver has rejected the memory, or ""."""
        reply = self._ask(self._target, replace(self._order, step=Step.EXPLAIN), CONFIRM_S)
        is_known = reply.verdict is Verdict.DONE and reply.cause
        return f"the target's QEMU has not loaded its memory: {reply.cause}" if is_known else ""

    def _require(self, order: Order, timeout_s: float) -> Reply:
        reply = self._ask(self._target, order, timeout_s)
        if reply.verdict is Verdict.IMPOSSIBLE:
            kind = Unforeseen if reply.is_unforeseen else Immovable
            raise kind(f"the target cannot receive it: {reply.cause}")
        if reply.verdict is not Verdict.DONE:
            raise OperatorError(f"the target has failed: {reply.cause}")
        return reply


def recover(files: Files, name: str, directory: Path, qemu: Qemu) -> bool:
    """Let the guest continue after a migration that has failed or was killed. Return False if it must not.

    Raises OSError.
    """
    commitment = runtime.read_commitment(directory)
    if commitment is Commitment.NONE:
        return True
    if commitment is Commitment.ENDING:
        qemu.end()
    is_revoked = False
    if commitment is Commitment.NAMING:
        started = runtime.read_started(directory)
        # This fails if QEMU has died, and the receiver then has the only memory.
        note = Note(started.run, started.new_images(qemu.drives()))
        is_revoked = runs.revoke(files, name, note)
    if not source_may_continue(commitment, is_revoked=is_revoked):
        return False
    transfer.abort(qemu)
    if qemu.status() == "postmigrate":
        qemu.unpause()
    elif qemu.status() == "running":
        qemu.end_loan()
    runtime.commit(directory, Commitment.NONE)
    return True
