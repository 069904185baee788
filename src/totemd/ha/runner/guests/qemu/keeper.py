"""The main process of a receiver's unit. It starts QEMU, obeys orders, and exits when the memory is not needed.

It depends on no runner. When it exits, its unit ends a QEMU that no start has taken, and removes the directory.
If it is killed, systemd starts a successor, which goes on from the `Arrival`.
"""

import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress
from math import inf
from typing import Final

from totemd.client import TotemdClientError
from totemd.client._files import Files, files_at
from totemd.documents import decode, encode
from totemd.errors import OperatorError, printable
from totemd.ha.core.guests.handover import Mention, receiver_ends
from totemd.ha.host_files import update
from totemd.ha.runner.guests.qemu import (
    attachment,
    blueprint,
    channel,
    complaints,
    diskless,
    head_start,
    receiver_unit,
    runs,
    runtime,
    transfer,
)
from totemd.ha.runner.guests.qemu.diskless import Immovable, Layout, Plan, Unforeseen
from totemd.ha.runner.guests.qemu.orders import ANSWER_S, CONFIRM_S, KeyShare, Order, Reply, Step, Verdict
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd.host.paths import path_exists
from totemd.host.service_manager import notify_service_manager
from totemd.ownership.migration import Durations
from totemd.record import record, replace

MESSAGE_BYTES_MAX: Final = 1 << 17
LOOK_S: Final = 0.5
CONNECT_S: Final = 10.0
"""How long the keeper waits for its first order, and then for the stream."""
STORE_S: Final = 3.0
STAYS: Final = "the guest can continue only on that node"


@record
class Assignment:
    """What the runner leaves in the receiver's directory before the first order."""

    settings: Settings
    provided: Provided
    address: str
    timeout_s: float


@record
class Arrival:
    """What the keeper leaves there once all memory has arrived."""

    opening: Order
    settings: Settings
    plan: Plan
    pids: tuple[int, ...]
    """QEMU and its helpers."""
    parent_pid: int
    """The first keeper."""
    paused_at: float
    durations: Durations = Durations()
    """Of the phases up to the confirmation."""


def read_arrival(name: str) -> Arrival | None:
    """Return None unless a confirmed QEMU waits in the receiver's unit. Call it in a `receiver_turn`."""
    directory = runtime.receiver_directory(name)
    with suppress(FileNotFoundError):
        if runtime.read_pid(directory) in receiver_unit.processes(name):
            return decode(Arrival, (directory / "arrival").read_bytes())
    return None


def main(name: str, start: Callable[[], object]) -> None:
    """`start` does the work of the start command of the guest's unit. Raises OperatorError or OSError."""
    directory = runtime.receiver_directory(name)
    if os.environ.get("RUNTIME_DIRECTORY") != str(directory):
        raise OperatorError("only the cluster runs this command; use: totemctl service move")
    is_successor = path_exists(directory / receiver_unit.END_SCRIPT)
    if is_successor:
        (directory / "orders").unlink(missing_ok=True)
    else:
        receiver_unit.write_end_script(name)
        head_start.offer(name, directory, start)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as door, files_at(None, "receiver", STORE_S) as files:
        door.bind(str(directory / "orders"))
        door.listen()
        notify_service_manager("READY=1")
        os.environ.pop("NOTIFY_SOCKET", None)
        keeper = Keeper(name, files)
        if not is_successor or keeper.take_over():
            keeper.serve(door)


class Keeper:
    """Keeps one receiver of the guest `name`."""

    _opening: Order
    _assignment: Assignment
    _plan: Plan

    def __init__(self, name: str, files: Files) -> None:
        self._name = name
        self._files = files
        self._directory = runtime.receiver_directory(name)
        self._pid = 0
        self._arrival: Arrival | None = None
        self._overdue_at = inf
        self._superseded_at = inf

    def take_over(self) -> bool:
        """Go on in place of a killed keeper. Return False if that has left no confirmed receiver."""
        with runtime.receiver_turn(self._name):
            self._arrival = read_arrival(self._name)
            if self._arrival is None:
                return False
            self._opening = self._arrival.opening
            self._pid = runtime.read_pid(self._directory)
        return True

    def serve(self, door: socket.socket) -> None:
        """Return when the receiver is to end, or has become the guest."""
        while True:
            has_order = bool(select.select([door], [], [], LOOK_S if self._pid else CONNECT_S)[0])
            with runtime.receiver_turn(self._name):
                if not self._take_turn(door, has_order=has_order):
                    (self._directory / "arrival").unlink(missing_ok=True)
                    return

    def _take_turn(self, door: socket.socket, *, has_order: bool) -> bool:
        """Return whether the receiver goes on."""
        with suppress(OSError, MemoryError):
            if self._pid and self._pid not in receiver_unit.processes(self._name):
                return False
        # The guest stands still after the confirmation, so the store is not read between orders.
        if has_order:
            with suppress(OSError), door.accept()[0] as asker:
                self._answer(asker)
        elif self._pid and self.is_unwanted():
            return False
        return bool(self._pid)

    def _answer(self, asker: socket.socket) -> None:
        asker.settimeout(CONNECT_S)
        try:
            self._obey(decode(Order, asker.recv(MESSAGE_BYTES_MAX)), asker)
        except (OperatorError, OSError, TotemdClientError) as error:
            print(printable(f"the receiver of {self._name}: {error}"), flush=True)
            verdict = Verdict.IMPOSSIBLE if isinstance(error, Immovable) else Verdict.FAILED
            asker.send(encode(Reply(verdict, str(error), is_unforeseen=isinstance(error, Unforeseen))))

    def _obey(self, order: Order, asker: socket.socket) -> None:
        if order.step is Step.OPEN and not self._pid:
            self._open(order, asker)
        elif not self._pid or order.ident != self._opening.ident:
            asker.send(encode(Reply(Verdict.GONE, "its receiver has ended")))
        elif order.step is Step.CONFIRM:
            self._confirm(order)
            asker.send(encode(Reply()))
        else:
            raise OperatorError(STAYS)

    def _open(self, order: Order, asker: socket.socket) -> None:
        assignment = decode(Assignment, (self._directory / "assignment").read_bytes())
        layout = decode(Layout, order.layout.encode())
        self._opening = replace(order, layout="")
        self._assignment = assignment
        wanted = blueprint.resolved(assignment.settings)
        self._plan = diskless.plan(
            wanted, assignment.provided, layout, self._directory, runtime.DIRECTORIES / self._name
        )
        share = KeyShare()
        key = share.derive(order.public_key)
        try:
            with closing(attachment.launch(self._plan)) as qemu, channel.Listener(assignment.address) as listener:
                (self._directory / "pid").write_text(f"{qemu.pid}\n")
                if qemu.version() < order.qemu_version:
                    raise Immovable("its QEMU is older")
                if fault := blueprint.mismatch(qemu, wanted):
                    raise Immovable(fault)
                offer = Reply(Verdict.DONE, "", assignment.address, listener.port, share.public_key, time.monotonic())
                asker.send(encode(offer))
                print(complaints.heading(order.ident), flush=True)
                transfer.receive(qemu, listener.accept(key, CONNECT_S), key)
        except QemuError:
            # A QEMU that was killed or is silent may work next time, so the guest stays instead of being saved.
            raise
        except (OSError, OperatorError) as error:
            raise Unforeseen(str(error)) from None
        self._pid = qemu.pid
        self._overdue_at = time.monotonic() + assignment.timeout_s + ANSWER_S

    def _confirm(self, order: Order) -> None:
        if self._arrival:
            return
        with closing(Qemu(self._directory, self._pid)) as qemu:
            qemu.silence_s = CONFIRM_S
            if not transfer.has_arrived(qemu, CONFIRM_S):
                raise OperatorError("its QEMU has not got all memory")
        pids = tuple(receiver_unit.processes(self._name) - {os.getpid()})
        durations = replace(order.durations, switching_s=time.monotonic() - order.paused_at)
        settings = self._assignment.settings
        arrival = Arrival(self._opening, settings, self._plan, pids, os.getpid(), order.paused_at, durations)
        update(self._directory / "arrival", encode(arrival).decode())
        self._arrival = arrival
        # The sender relies on this receiver from now on, however long it takes to name it.
        self._overdue_at = inf

    def is_unwanted(self) -> bool:
        """Look at the shared files, and decide whether the receiver ends."""
        order = self._opening
        now = time.monotonic()
        mention = Mention.UNKNOWN
        is_abandoned = now >= self._overdue_at
        with suppress(TotemdClientError, OperatorError, MemoryError):
            # The owner comes first, because the source names the receiver before it releases the service.
            has_source_left = not runs.is_owner(self._files, order.service, order.token)
            note, _ = runs.read_note(self._files, self._name)
            is_awaited = runs.is_latest(self._files, self._name, note.run) and runs.has_service(
                self._files, order.service
            )
            # A drained source boots the guest only once this receiver has ended.
            is_awaited = is_awaited and not runs.is_discarded(self._files, order.service, note.run)
            self._superseded_at = inf if is_awaited else min(self._superseded_at, now)
            is_abandoned |= has_source_left or not is_awaited
            mention = note.mention(order.ident)
        return receiver_ends(
            mention,
            is_confirmed=self._arrival is not None,
            is_abandoned=is_abandoned,
            superseded_s=max(0.0, now - self._superseded_at),
        )
