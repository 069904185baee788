"""Tells what a boot of this host starts, if no guard prevents it."""

from typing import Final

from totemd.ha.runner.supervisors.claims import Supervisor
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.systemd import Systemd

# libvirt starts guests after its daemon has reported that it is ready. libvirt-guests.service waits for that.
_STARTERS: Final = (
    "docker.service",
    "podman-restart.service",
    "libvirtd.service",
    "virtqemud.service",
    "libvirt-guests.service",
)


async def awaits_engine(systemd: Systemd) -> bool:
    """Return whether a unit that applies restart policies or autostart has yet to finish its start. Raises OSError."""
    for name in _STARTERS:
        found = await systemd.properties(name)
        has_job = bool(found.get("Job", (0,))[0])
        if has_job or found.get("ActiveState") == "activating":
            return True
    return False


def starts_at_boot(guest: Guest) -> bool:
    """Return False only if it is certain that no boot starts it."""
    if not guest.restarts:
        return False
    if guest.supervisor is not Supervisor.DOCKER or guest.is_active:
        return True
    # The description is the JSON of dockerd's state files, in which the quotes of a value are escaped.
    state = guest.description
    if '"RestartPolicy":{"Name":"unless-stopped"' in state and '"HasBeenManuallyStopped":true' in state:
        return False
    has_succeeded = '"Running":false' in state and '"ExitCode":0,"Error"' in state
    if '"RestartPolicy":{"Name":"on-failure"' in state and has_succeeded:
        return False
    return guest.may_resume
