"""The errors of management operations. An error's code determines both the exit status and the HTTP status."""

from typing import Final

from totemd.client.errors import TotemdClientError

EXIT_STATUSES: Final = {"no_quorum": 2, "no_resources": 2, "usage": 64}
"""The exit status for each code; 1 for all others. `web.api.errors` has the HTTP statuses."""

NOT_APPLIED: Final = ("unavailable", "no_quorum", "no_resources", "read_only", "busy", "try_again", "fault")
"""The codes which say that nothing was changed, and that the same request may succeed later or on another node."""


class CommandError(TotemdClientError):
    """Raised when a command or management operation fails. The message is shown to the user."""

    code = "rejected"
    exit_status = 1

    def __init__(self, message: str = "", code: str | None = None) -> None:
        super().__init__(message)
        self.message = message
        if code is not None:
            self.code, self.exit_status = code, EXIT_STATUSES.get(code, 1)


class NoQuorumError(CommandError):
    """Raised when a command or management operation fails because the node has no quorum."""

    code = "no_quorum"
    exit_status = 2
