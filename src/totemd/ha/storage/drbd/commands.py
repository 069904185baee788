"""The commands of ha-drbd@.service, DRBD's handlers, and the administrator's choice of a disk."""

import os
import syslog
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from totemd.client.errors import TotemdClientError
from totemd.errors import OperatorError
from totemd.ha.definitions import require_service
from totemd.ha.storage.drbd import core, repairs, settings
from totemd.ha.storage.drbd.core import Connection, Disk
from totemd.ha.storage.drbd.ledger import Ledger
from totemd.ha.storage.drbd.resource import Resource, run

PEER_IS_OUTDATED: Final = 4
"""The exit status with which `fence-peer` consents."""
START_S: Final = 45.0
"""How long a start waits for the store, and for DRBD to notice that the old Primary is gone."""
FROZEN_S: Final = 500.0
"""drbdadm abandons a handler after 600 s. The runner has it called again (DRBD-6)."""
THAW_S: Final = 60.0
"""How long `keep` waits for that handler."""
BRIEFLY_S: Final = 10.0
"""How long any other step is retried."""
RETRY_S: Final = 0.5


def _log(text: str) -> None:
    # The kernel discards a handler's output.
    syslog.openlog("ha-drbd", facility=syslog.LOG_DAEMON)
    syslog.syslog(syslog.LOG_NOTICE, text)


def _persist(
    attempt: Callable[[], object], limit_s: float, is_final: Callable[[Exception], bool] = lambda _error: False
) -> None:
    """Repeat `attempt` until it succeeds. Raise OperatorError after `limit_s`, or for an error that `is_final`."""
    deadline = time.monotonic() + limit_s
    logged = ""
    while True:
        try:
            attempt()
            return
        except (OSError, OperatorError, TotemdClientError) as error:
            if time.monotonic() >= deadline or is_final(error):
                raise OperatorError(str(error)) from None
            if str(error) != logged:
                logged = str(error)
                _log(f"waiting, because {logged}")
        time.sleep(RETRY_S)


def _start(resource: Resource, ledger: Ledger) -> None:
    def attempt() -> None:
        ledger.change(core.claim, resource.look)
        if not core.may_promote(resource.volumes().values()):
            raise core.NotCurrent("the disk is no longer UpToDate")
        resource.promote()
        # The peer may have returned since the claim. DRBD promotes the target of a resync, but would not freeze it.
        if any(volume.disk != Disk.UP_TO_DATE for volume in resource.volumes().values()):
            _stop(resource, ledger)
            raise core.NotCurrent("the disk is no longer UpToDate")

    require_service("drbd", resource.name)
    settings.check(resource)
    with resource.changing_role():
        _persist(attempt, START_S)


def _stop(resource: Resource, _ledger: Ledger) -> None:
    with suppress(OperatorError):
        resource.show()
    # udev opens the device for a moment after each change.
    _persist(resource.demote, BRIEFLY_S)


def _fence(resource: Resource, ledger: Ledger) -> None:
    def is_final(error: Exception) -> bool:
        return isinstance(error, core.NotCurrent) or has_peer_returned()

    def has_peer_returned() -> bool:
        return all(volume.is_connected for volume in resource.volumes().values())

    resource.show()
    is_frozen = any(volume.frozen for volume in resource.volumes().values())
    limit_s = FROZEN_S if is_frozen else BRIEFLY_S
    _persist(lambda: ledger.change(core.fence, resource.look), limit_s, is_final)
    _log(f"recorded that only this host's disk of {resource.name} is current")


def _unfence(resource: Resource, ledger: Ledger) -> None:
    settings.check(resource)
    _persist(lambda: ledger.change(core.refresh, resource.look), BRIEFLY_S)


def _isolate(resource: Resource, _ledger: Ledger) -> None:
    """Handle the failure of this host's disk. DRBD sends no request to the peer until this returns (DRBD-9)."""

    def require_closing() -> None:
        for volume in resource.volumes().values():
            if volume.connection not in (Connection.DISCONNECTING, Connection.STANDALONE):
                raise OperatorError("DRBD has not disconnected")

    def disconnect() -> None:
        # The command ends only after this handler.
        run("setsid", "--fork", "drbdadm", "disconnect", "--force", resource.name)
        _persist(require_closing, BRIEFLY_S)

    def is_demoted(_error: Exception) -> bool:
        return not resource.must_stay_apart()

    if resource.must_stay_apart():
        _persist(disconnect, FROZEN_S, is_demoted)
        _log(f"disconnected {resource.name}: its disk has failed, and the peer's may lack writes")
        # Another thread of DRBD closes the sockets.
        time.sleep(RETRY_S)


def _keep(resource: Resource, ledger: Ledger) -> None:
    """Have DRBD overwrite the peer's version of the blocks that differ, and end the finding (DRBD-10)."""
    name = resource.name
    settings.check(resource)
    try:
        with resource.changing_role():
            message = _choose(resource, ledger)
    except (OperatorError, TotemdClientError) as error:
        raise OperatorError(f"cannot keep this disk of DRBD resource {name}: {error}") from None
    _log(message)
    print(message)


def _choose(resource: Resource, ledger: Ledger) -> str:
    def write() -> None:
        assert chosen is not None
        _, version = ledger.read_differences(consistent=True)
        ledger.write_differences(chosen, version)

    def require_thawed() -> None:
        if any(volume.frozen for volume in resource.volumes().values()):
            raise OperatorError("DRBD is frozen until `fence-peer` has recorded the disconnect")

    name = resource.name
    known, _ = ledger.read_differences(consistent=True)
    stored, _ = ledger.read(consistent=True)
    look = resource.look()
    if any(volume.connection.startswith("Verify") for volume in look.volumes):
        raise OperatorError("the verify has not ended; /proc/drbd shows its progress")
    chosen = repairs.choose(known, stored, look)
    if chosen is None:
        return f"DRBD resource {name} has no differences to decide on."
    if not look.differs and not repairs.is_undecided(known):
        _persist(write, BRIEFLY_S)
        return f"Accepted the present data of DRBD resource {name}."
    # This gives the Primary a new UUID, so that it becomes the source. Afterwards, no runner renews the finding.
    if look.is_connected:
        run("drbdadm", "disconnect", name)
    try:
        # A disconnect can end as a broken link. DRBD then skips the new UUID if the peer returns before the thaw.
        _persist(require_thawed, THAW_S)
        _persist(write, BRIEFLY_S)
    finally:
        if look.is_connected or look.volumes[0].connection == Connection.STANDALONE:
            run("drbdadm", "connect", name)
    return f"Keeping this disk of DRBD resource {name}. Once the peer is connected and resynchronized, verify again."


def accept_loss(resource: Resource, ledger: Ledger) -> None:
    """Make this host's disk the only current one (DRBD-7)."""
    with resource.changing_role():
        ledger.change(core.accept_loss, resource.look)
        if not resource.look().is_primary:
            try:
                resource.promote("--force")
            finally:
                _stop(resource, ledger)


def main(action: str, name: str) -> int:
    """Run `totemd-services drbd` and return its exit status. Raises OperatorError."""
    actions = {
        "start": _start,
        "stop": _stop,
        "fence-peer": _fence,
        "unfence-peer": _unfence,
        "local-io-error": _isolate,
        "keep": _keep,
    }
    resource = Resource(name)
    try:
        with closing(Ledger(name)) as ledger:
            actions[action](resource, ledger)
    except (OSError, OperatorError) as error:
        if "JOURNAL_STREAM" not in os.environ:
            _log(f"{action} of {name} failed: {error}")
        raise
    return PEER_IS_OUTDATED if action == "fence-peer" else 0
