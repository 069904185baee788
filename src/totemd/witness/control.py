"""The Unix socket on which `totemctl witness` commands reach the witness server on the same host.

A connection carries one request, [name, arguments], and its reply, [result, error text], as framed msgpack. The socket
is in the state directory, so only root and the server's user can connect.
"""

import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgpack

from totemd.errors import BadPacket, MachineError, OperatorError, TotemdError
from totemd.host.tls_frames import receive_frame
from totemd.managed.join.messages import framed

SOCKET_NAME: Final = "witness.sock"
SIZE_MAX: Final = 256 * 1024
TIMEOUT_S: Final = 30.0


def ask_server(state_dir: Path, name: str, *arguments: object) -> Any:
    """Send the command `name` to the witness server on this host, and return the result.

    Raise OperatorError or MachineError on failure.
    """
    path = state_dir / SOCKET_NAME
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(TIMEOUT_S)
            connection.connect(str(path))
            connection.sendall(framed(msgpack.packb([name, arguments])))
            result, failure = msgpack.unpackb(receive_frame(connection, SIZE_MAX))
    except PermissionError:
        raise OperatorError(
            f"cannot connect to the witness at {path}: permission denied; run this command as root"
        ) from None
    except FileNotFoundError, ConnectionRefusedError:
        raise OperatorError(
            f"no witness is running on this host (no server at {path}); start it with systemctl start totemd-witness, "
            "or totemctl witness serve. To see a cluster's witness from a node: totemctl cluster witness status"
        ) from None
    except OSError as error:
        raise MachineError(f"the witness at {path} does not answer: {error.strerror or error}") from error
    if failure:
        raise OperatorError(failure)
    return result


def answer_command(connection: socket.socket, handlers: Mapping[str, Callable[..., object]]) -> None:
    """Read one request from an accepted connection, send the reply, and close the connection."""
    with connection, suppress(OSError, BadPacket):
        connection.settimeout(TIMEOUT_S)
        request = receive_frame(connection, SIZE_MAX)
        try:
            name, arguments = msgpack.unpackb(request)
            reply = [handlers[name](*arguments), ""]
        except TotemdError as error:
            reply = [None, str(error)]
        except ValueError, TypeError, KeyError:
            reply = [
                None,
                (
                    "the running witness does not understand this request; restart it with: systemctl restart "
                    "totemd-witness"
                ),
            ]
        connection.sendall(framed(msgpack.packb(reply)))
