"""The commands that reach a virtual machine on its node."""

from typing import Final

from totemd.admin.operation import Declaration

_ON_OWNER: Final = "It attaches to a socket of the guest's QEMU, which only root on that host may open."

LOCAL: Final = (
    Declaration(
        "Use a guest's monitor",
        "guest monitor NAME",
        summary="Give commands to a guest's QEMU.",
        local=_ON_OWNER,
        needs_id=False,
    ),
    Declaration(
        "Use a guest's console",
        "guest console NAME",
        summary="Attach to a guest's serial console.",
        local=_ON_OWNER,
        needs_id=False,
    ),
)
