"""Who is at the other end of a local connection, by the names that are the same on all nodes."""

import grp
import os
import pwd
import socket
import struct
from contextlib import suppress
from typing import Final

import trio

from totemd.files.core.operations import GROUPS_MAX, NAME_MAX
from totemd.files.core.rights import ROOT_CALLER, Caller

_PEER: Final = struct.Struct("3i")


def numbers_of(connection: socket.socket | trio.socket.SocketType) -> tuple[int, int]:
    """The user and the group whom the kernel says to be at the other end of a local connection."""
    _, uid, gid = _PEER.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))
    return uid, gid


def has_all(uid: int) -> bool:
    """Whether nothing is refused to that user: root, and who keeps the store, and so has its files anyway. The mount is
    theirs, and changes them for others."""
    return uid in (0, os.geteuid())


def caller_with(uid: int, gid: int) -> Caller:
    """The user with these numbers, and the groups that they are in. Whoever has no name here owns nothing. It may take
    long where names come from the network."""
    if has_all(uid):
        return ROOT_CALLER
    nobody = Caller(f"uid {uid}", (f"gid {gid}",))
    try:
        user = pwd.getpwuid(uid).pw_name
        first = grp.getgrgid(gid).gr_name
    except KeyError:
        return nobody
    if user == ROOT_CALLER.user or len(user) > NAME_MAX:
        # Another one of that name; or one that no operation could have.
        return nobody
    others = set()
    for number in os.getgrouplist(user, gid):
        with suppress(KeyError):
            others.add(grp.getgrgid(number).gr_name)
    if len(first) > NAME_MAX:
        first = nobody.groups[0]
    return Caller(user, (first, *sorted(name for name in others - {first} if len(name) <= NAME_MAX))[:GROUPS_MAX])
