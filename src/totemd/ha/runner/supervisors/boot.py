"""Tells what this host's next boot would start, if no guard prevented it."""

from totemd.ha.runner.supervisors.claims import Supervisor
from totemd.ha.runner.supervisors.engines import Guest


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
