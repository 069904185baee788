#!/opt/totemd/bin/python3 -IS
"""`totemd-health`, the image's health check: exit with 0 if each program that should run answers, and else with 1.

It also exits with 1 for a minute after the store or the web UI has ended by itself.
It ignores quorum, which a restart would not restore. It runs every ten seconds, so it imports next to nothing.
"""

import os
import sys
from _socket import AF_UNIX, socket

TIMEOUT_S = 4.0
HELLO = b"\x81\xa5hello\x82\xa8protocol\x01\xa6client\xa6health"
"""The first frame of the daemon's and the store's protocol, in msgpack."""


def ask(path: str) -> None:
    """Raise OSError unless the program at a socket answers. Even a stopped process accepts connections."""
    connection = socket(AF_UNIX)
    connection.settimeout(TIMEOUT_S)
    connection.connect(path)
    is_web = path == (os.environ.get("TOTEMD_WEB_SOCKET") or "/run/totemd-web/login.sock")
    connection.sendall(b"{}\n" if is_web else len(HELLO).to_bytes(4, "big") + HELLO)
    if not connection.recv(1 << 16):
        raise OSError("the connection was closed")
    connection.close()


def expectations(daemon: str) -> list[str]:
    """Return the entry point's list: sockets, and after "!" programs that have ended. Other entry points have none."""
    try:
        with open(os.path.join(os.path.dirname(daemon), "expected")) as file:
            return file.read().splitlines()
    except FileNotFoundError:
        with open("/proc/1/cmdline", "rb") as command:
            if b"--whole-node" in command.read().split(b"\0"):
                raise
        return []


def main() -> int:
    """Print what is wrong, for `docker inspect`, and return the exit status."""
    if sys.argv[1:]:
        print(__doc__)
        return 0 if sys.argv[1] in ("-h", "--help") else 64
    path = daemon = os.environ.get("TOTEMD_SOCKET") or "/run/totemd/totemd.sock"
    try:
        ask(daemon)
        for path in expectations(daemon):
            if path.startswith("!"):
                print(f"{path[1:]} has ended within the last minute; see the container's log")
                return 1
            ask(path)
    except OSError as error:
        print(f"no answer at {error.filename or path}: {error.strerror or error}; see the container's log")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
