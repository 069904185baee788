"""Why the store and the runner refuse a ring that is unencrypted without the administrator's consent."""

from typing import Final

from totemd.client.records import Status
from totemd.errors import OperatorError

FAULT: Final = "exposed-ring"
"""Names the fault in `start_error`. totemd-tidy@.service keeps a file that has it."""

EXIT_STATUS: Final = 78
"""EX_CONFIG. totemd-files.service does not restart after it."""

CAUSE: Final = (
    "the ring is not encrypted, so anyone on its network could read the shared files and run programs as root "
    "on every node"
)


class ExposedRing(OperatorError):
    """The ring is unencrypted, and its configuration does not say `secauth: off`."""

    def __init__(self, remedy: str) -> None:
        super().__init__(f"{CAUSE}. To do: {remedy}")
        self.remedy = remedy


def is_exposed(status: Status) -> bool:
    """Return whether the daemon reports such a ring. Release 0.6 never does, and is restarted in the same upgrade."""
    return status.configuration is not None and status.configuration.is_exposed


def check_not_exposed(status: Status) -> None:
    """Raise ExposedRing if `is_exposed`."""
    configuration = status.configuration
    if configuration is None or not configuration.is_exposed:
        return
    if configuration.cluster_id:
        encrypt = "run `totemctl cluster config set totem.crypto_cipher aes256`, and restart all nodes together"
        accept = "run `totemctl cluster config set totem.secauth off`"
    else:
        encrypt = (
            "give all nodes one key (`totemctl cluster keygen /etc/corosync/authkey`), write `secauth: on` in section "
            f"totem of {configuration.file} in place of any `crypto_cipher: none`, and restart all nodes together"
        )
        accept = "write `secauth: off` there, and run `totemctl reload`"
    raise ExposedRing(f"{encrypt}. Or, to accept the risk, {accept}. Then start totemd-files")
