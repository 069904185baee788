"""The errors of management operations, each with the exit status that a command gives it."""

from totemd.client.errors import TotemdClientError


class CommandError(TotemdClientError):
    """Raised when a command or management operation fails. The message is shown to the user."""

    exit_status = 1


class NoQuorumError(CommandError):
    """Raised when a command or management operation fails because the node has no quorum."""

    exit_status = 2
