"""Says why a running guest cannot move live, or cannot be saved. Each function returns "" if nothing is in the way."""

from contextlib import suppress

from totemd.errors import OperatorError
from totemd.ha.host_files import ENDING
from totemd.ha.runner.guests.qemu import open_files, settings, state
from totemd.ha.runner.guests.qemu.running import Running


def why_it_stays(guest: Running) -> str:
    """Return why a planned move is refused, although the guest could be shut down. Raises OSError."""
    replaced = open_files.first_replaced(guest.images.read())
    return replaced.replacement if replaced else ""


def why_not_live(name: str, guest: Running) -> str:
    """Consider only the guest, and no target."""
    if cause := doubt(name, guest) or obstacle(guest):
        return cause
    if guest.note.images:
        return "it writes to other images than at its start"
    if guest.status != "running":
        return "it is paused"
    return ""


def why_not_saved(name: str, guest: Running) -> str:
    """Return why a move would shut the guest down, as far as that is known beforehand."""
    if not guest.started.settings.state_directory:
        return "its definition has no StateDirectory"
    return doubt(name, guest) or obstacle(guest)


def doubt(name: str, guest: Running) -> str:
    """Return why a saved state might never be resumed, which would amount to a power cut."""
    if not guest.note.images and _is_redefined(name, guest):
        return "its definition has changed"
    with suppress(OSError):
        if ENDING.exists() and not all(state.examine_disk(path).stamp for path in guest.written):
            return "the cluster is shutting down, perhaps for longer than its StateTimeout"
    return ""


def _is_redefined(name: str, guest: Running) -> bool:
    try:
        return settings.read(name, wait_s=0).digest != guest.started.settings.digest
    except OperatorError:
        # The next start compares it.
        return False


def obstacle(guest: Running) -> str:
    """Return why no QEMU could load the guest's state."""
    if guest.status not in ("running", "paused", "io-error"):
        return f"its state in QEMU is {guest.status}"
    started = guest.started
    before = {one.device: one.images[0] for one in started.drives}
    now = {one.device: one.images[0] for one in guest.drives}
    has_other_media = any(now.get(key) not in (before.get(key), *guest.note.images) for key in {*before, *now})
    if started.devices and (has_other_media or guest.devices != started.devices):
        return "its devices or media have changed since its start"
    return ""
