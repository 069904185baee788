"""The runner's part on the target of a live migration: it admits a receiver, and passes orders on to its keeper."""

import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_interface, ip_network
from typing import Final

import trio

from totemd.client import blocking
from totemd.client._files import files_at
from totemd.documents import decode, encode
from totemd.errors import OperatorError
from totemd.ha.core.guests.handover import Mention
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.memory import MIB, format_mib
from totemd.ha.runner.guests.memory import memory_mib
from totemd.ha.runner.guests.qemu import (
    accelerator,
    blueprint,
    diskless,
    hardware,
    options,
    receiver_unit,
    runs,
    runtime,
    settings,
)
from totemd.ha.runner.guests.qemu.diskless import Immovable, Unforeseen
from totemd.ha.runner.guests.qemu.keeper import MESSAGE_BYTES_MAX, STORE_S, Assignment
from totemd.ha.runner.guests.qemu.orders import Order, Reply, Verdict
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd.host import netlink, usage
from totemd.host.paths import path_exists

QEMU_OVERHEAD_MIB: Final = 64
_PERMANENT: Final = 0x80
"""IFA_F_PERMANENT, which floating addresses lack."""


def admit(wanted: Settings, service: Definition, provided: Provided) -> Assignment:
    """Check that this host can receive a guest. Raises Immovable, OperatorError, OSError or TotemdClientError."""
    accelerator.check_host(wanted.accelerator)
    if obstacle := diskless.obstacle(blueprint.resolved(wanted), provided):
        raise Immovable(obstacle)
    check_taps(wanted.command, [interface for _, interface in socket.if_nameindex()])
    _, available_bytes = usage.memory()
    check_room(wanted.command, available_bytes)
    with blocking.connect(name="totemd-services", timeout_s=STORE_S) as daemon:
        local = next(node for node in daemon.nodes() if node.local)
    on_ring = [link.address for link in local.links if link.up] or [local.address]
    lasting_first = sorted(netlink.assignments(), key=lambda assigned: not assigned.flags & _PERMANENT)
    address = choose_address(service, on_ring, (str(ip_address(assigned.packed)) for assigned in lasting_first))
    return Assignment(wanted, provided, address, service.migration_timeout_s)


def check_taps(command: Sequence[str], interfaces: Sequence[str]) -> None:
    """Raise Immovable if a tap device is left to another program, which could not create it once a receiver has."""
    for option in options.split(command[1:]):
        value = option.value or ""
        if option.name in ("netdev", "nic", "net") and options.is_scripted_tap(value):
            given = options.properties(value, "type")
            tap = given.get("ifname")
            if tap and given.get("script") in ("no", "") and tap not in interfaces:
                raise Immovable(f"it has no tap device {tap} yet; create that at boot, or give it a script")


def check_room(command: Sequence[str], available_bytes: int | None) -> None:
    """Raise Immovable unless the guest fits into the available memory."""
    # Huge pages do not count as available, and QEMU fails at its start if they are lacking.
    has_own_pool = any("mem-path" in word or "hugetlb=" in word for word in command)
    needed_mib = QEMU_OVERHEAD_MIB + (0 if has_own_pool else memory_mib(settings.KIND, command))
    if available_bytes is None:
        raise Immovable("its available memory is unknown")
    if available_bytes < needed_mib * MIB:
        available = format_mib(available_bytes // MIB)
        raise Immovable(f"it has {available} of memory available, and the guest needs {format_mib(needed_mib)}")


def choose_address(service: Definition, on_ring: Sequence[str], assigned: Iterable[str]) -> str:
    """Return the address at which this host takes the stream. Raises Immovable."""
    if not service.migration_network:
        return on_ring[0]
    floating = {ip_interface(text).ip for text in service.resources.addresses}
    for address in map(ip_address, assigned):
        if address in ip_network(service.migration_network) and address not in floating:
            return str(address)
    raise Immovable(f"it has no address in the migration network {service.migration_network}")


def prepare(order: Order, service: Definition, provided: Provided) -> None:
    """Start a keeper, in place of any earlier one. Raises as `admit` does."""
    with files_at(None, "receiver", STORE_S) as files:
        note, _ = runs.read_note(files, order.guest)
        published = blueprint.find(files, order.guest, order.identity)
    # A late order must not end the receiver of a newer move.
    if note.mention(order.ident) is not Mention.INVITED:
        raise OperatorError("the move is over")
    receiver_unit.stop(order.guest)
    wanted = published or _as_defined(order)
    assignment = admit(wanted.continued_with(order.accelerator), service, provided)
    receiver_unit.start(order.guest)
    (runtime.receiver_directory(order.guest) / "assignment").write_bytes(encode(assignment))


def _as_defined(order: Order) -> Settings:
    """Return the settings of a guest whose source has published none."""
    wanted = settings.read(order.guest, wait_s=0)
    if wanted.digest != order.digest:
        raise Unforeseen("the definition that the guest has booted with is no longer in the shared files")
    machine = hardware.machine_as_of(wanted.command, order.qemu_version)
    return blueprint.of_definition(wanted, machine, order.qemu_version)


async def relay(order: Order) -> Reply:
    """Return the keeper's reply. Raises OSError or OperatorError."""
    directory = runtime.receiver_directory(order.guest)
    with (
        suppress(FileNotFoundError, ConnectionError),
        trio.socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as keeper,
    ):
        await keeper.connect(str(directory / "orders"))
        await keeper.send(encode(order))
        if data := await keeper.recv(MESSAGE_BYTES_MAX):
            return decode(Reply, data)
    # A confirmed receiver gets a new keeper.
    if path_exists(directory / "arrival"):
        return Reply(Verdict.SILENT, "its receiver has not answered")
    return Reply(Verdict.GONE, "its receiver has ended")
