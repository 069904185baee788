"""All of totemd's exceptions, grouped by who has to act.

TotemdError
+-- CallerError          a local client made an invalid or premature request
|   +-- ServiceError     a service rejected a request; carries one of corosync's result codes
|   +-- BadRequest       a request is unknown or has invalid arguments
|   +-- BadFrame         the bytes on the native socket are not a valid frame
|   +-- BadRing          a libqb client corrupted the memory that it shares with the daemon
+-- BadPacket            a peer (or an unknown host) sent an invalid packet; dropped and counted
+-- OperatorError        the operator must change something; says what, where and how
|   +-- ConfigError      an error in a configuration file; carries file, line and key
|       +-- AddressAway  this node is in the nodelist, but its address is not (yet) on this host
+-- MachineError         a failure of the host: disk, socket, permission
    +-- DamagedFile      a file's content is unusable; carries the path
"""

from enum import IntEnum

from totemd.naming import say


def printable(text: str) -> str:
    """Escape newlines and other unprintable characters in untrusted `text`, so that it is safe to print on one line."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def printable_lines(text: str) -> str:
    """Escape the terminal control characters in `text`, but keep its line ends and tabs."""
    return "".join(c if c in "\n\t" else printable(c) for c in text.replace("\r\n", "\n"))


def refusal_sentence(subject: str, text: str) -> str:
    """Return the reason for a refused handshake as a sentence about `subject`, the refused node.

    `text` comes from the refusing node and starts with a verb, as in "is not in the nodelist".
    """
    return say("{} {}", subject, text)


class TotemdError(Exception):
    """Base class of all exceptions that totemd raises deliberately."""

    def __reduce__(self) -> tuple[object, ...]:
        # By default, unpickling calls the constructor with the message alone, which most subclasses do not accept.
        return _unpickle, (type(self), self.args), self.__dict__


def _unpickle(kind: type[BaseException], arguments: tuple[object, ...]) -> BaseException:
    return kind.__new__(kind, *arguments)


class CallerError(TotemdError):
    """Base class of the errors caused by a local client, such as an invalid request."""


class Code(IntEnum):
    """Result codes of the services, with the numbers of corosync's cs_error_t."""

    OK = 1
    LIBRARY = 2
    TIMEOUT = 5
    TRY_AGAIN = 6
    INVALID_PARAM = 7
    NO_MEMORY = 8
    BAD_HANDLE = 9
    BUSY = 10
    ACCESS = 11
    NOT_EXIST = 12
    NAME_TOO_LONG = 13
    EXIST = 14
    INTERRUPT = 16
    NAME_NOT_FOUND = 17
    NO_RESOURCES = 18
    NOT_SUPPORTED = 19
    FAILED_OPERATION = 21
    MESSAGE_ERROR = 22
    TOO_BIG = 26
    NO_SECTIONS = 27
    SECURITY = 100


class ServiceError(CallerError):
    """A request that a service rejected. `code` is machine-readable; the text is for people."""

    def __init__(self, code: Code, text: str, *, detail: str = "") -> None:
        super().__init__(text)
        self.code = code
        self.detail = detail
        """A keyword that narrows `code` down, for the few errors that callers must tell apart."""
        self.is_incomplete = False
        """Whether a part of the request has taken effect, or still may."""


class BadRequest(CallerError):
    """Raised if a client's request is unknown or has invalid arguments. The error code is `bad_request`."""


class BadFrame(CallerError):
    """An invalid frame on the native socket. The connection must be closed."""


class BadRing(CallerError):
    """Invalid data in a libqb client's shared ring buffer or handshake. The connection must be closed."""


class BadPacket(TotemdError):
    """An invalid datagram, message or stored record.

    `reason` is a short label for drop counters and metrics, and never changes. The error message is `text` if
    given, and otherwise the label followed by `detail`.
    """

    def __init__(self, reason: str, detail: str = "", *, text: str = "") -> None:
        super().__init__(text or (f"{reason}: {detail}" if detail else reason))
        if text:
            self.add_note(f"reason: {reason}")
        self.reason = reason


class OperatorError(TotemdError):
    """An error that the operator must fix. The text says what was found, what is allowed and what to do."""


class ConfigError(OperatorError):
    """An error in key `key` of a configuration file, at `file`:`line`. Line 0 means the file as a whole."""

    def __init__(self, text: str, *, file: str = "", line: int = 0, key: str = "") -> None:
        text, key = printable(text), printable(key)
        place = f"{file}:{line}: " if file and line else f"{file}: " if file else ""
        super().__init__(f"{place}{key + ': ' if key else ''}{text}")
        self.file = file
        self.line = line
        self.key = key
        self.text = text


class AddressAway(ConfigError):
    """Raised when no local interface has this node's configured address.

    Either the interface is not up yet, or the address is wrong.
    """

    def __init__(self, error: ConfigError, address: str) -> None:
        super().__init__(error.text, file=error.file, line=error.line, key=error.key)
        self.address = address


class MachineError(TotemdError):
    """A failure of the host, such as a full disk, a removed address or a denied permission."""


class DamagedFile(MachineError):
    """The file at `path` can be read, but its content is unusable."""

    def __init__(self, text: str, path: str) -> None:
        super().__init__(text)
        self.path = path
