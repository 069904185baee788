"""Who may use the daemon's sockets, and for what, by what the kernel says about the peer.

Whether somebody is let in is decided once per connection: root and the daemon's own user, the users and groups that the
configuration's `uidgid` sections list (corosync.conf(5)), and those whom an administrator's program has let in at run
time, by setting the cmap's key uidgid.uid.NUMBER or uidgid.gid.NUMBER to 1 (u8). Everybody else is refused with a text
that says what the operator has to write.

Whoever is in may use all that the ring does, and so can disturb it, unless only the section `readers` lists him: such
readers may look, and no more (`Request.for_readers`, `QbService.for_readers`). Only root and the daemon's own user, its
*administrators*, decide what outlasts that: who belongs to the cluster, who has quorum, who else is let in, and which
files are written. And only they hear and say something in the groups of totemd's own programs.
"""

from collections.abc import Callable
from typing import Final

from totemd.config.model import AccessSettings
from totemd.errors import Code, ServiceError
from totemd.ipc.native.ports import Credentials
from totemd.services.cmap.rules import decides_quorum, is_administrative

ROOT_UID = 0

RESERVED: Final = b"totemd."
"""How the names of process groups begin that totemd's own programs use."""

FILES: Final = RESERVED + b"files"
"""The group of the copies of the cluster's files."""

LOCKS: Final = RESERVED + b"locks"
"""The group of the stores that extend their own clients' locks, and leave those of its other members alone."""

ALERTS: Final = b"totemd.alerts"
"""The group by which those who tell alerts know which of them does. One may be in it who else may only look."""


class AccessPolicy:
    """The decision; `settings` may be replaced at any time and holds for connections made from then on."""

    def __init__(
        self,
        own_uid: int,
        settings: AccessSettings,
        granted: Callable[[str], bool] = lambda key: False,
        *,
        managed: bool = False,
    ) -> None:
        """`granted`: whether a program has set such a key. `managed`: the cluster's configuration is replicated."""
        self.own_uid = own_uid
        self.settings = settings
        self._granted = granted
        self._managed = managed

    def refusal(self, peer: Credentials) -> str | None:
        """None: the peer is let in. Otherwise why not, and what to do about it."""
        settings = self.settings
        if not self.reads_only(peer) or peer.uid in settings.reader_uids or peer.gid in settings.reader_gids:
            return None
        how = "by totemctl cluster config edit" if self._managed else "to corosync.conf, and reload"
        return (
            f"uid {peer.uid} (gid {peer.gid}) may not use this socket; allowed are root, uid {self.own_uid} "
            "and those listed in the configuration: if it is only to look, name it in section readers; if not, add a "
            f"section uidgid with the line uid: {peer.uid} {how}"
        )

    def reads_only(self, peer: Credentials) -> bool:
        """Whether the peer, if it is let in, may only look. For a connection that is made now: ask once."""
        return not (
            self.administers(peer)
            or peer.uid in self.settings.uids
            or peer.gid in self.settings.gids
            or self._granted(f"uidgid.uid.{peer.uid}")
            or self._granted(f"uidgid.gid.{peer.gid}")
        )

    def administers(self, peer: Credentials) -> bool:
        """Whether the peer is root or the daemon's own user."""
        return peer.uid in (ROOT_UID, self.own_uid)

    def check_administers(self, peer: Credentials) -> None:
        """ServiceError ACCESS unless the peer is root or the daemon's own user."""
        if not self.administers(peer):
            raise ServiceError(Code.ACCESS, "only root and the daemon's own user may do this")

    def check_group(self, peer: Credentials, group: bytes, *, reads_only: bool = False) -> None:
        """ServiceError ACCESS if the group is none that the peer may be in; `reads_only`: that may only look."""
        if group == ALERTS and peer.uid == self.settings.alerts_uid:
            return
        if reads_only:
            raise ServiceError(Code.ACCESS, f"uid {peer.uid} may only look: section uidgid does not list it")
        if group.startswith(RESERVED) and not self.administers(peer):
            raise ServiceError(
                Code.ACCESS,
                f"process groups whose names begin with {RESERVED.decode()} are for root and the daemon's own user; "
                "choose another name",
            )

    def check_key(self, peer: Credentials, key: str) -> None:
        """ServiceError ACCESS if the key of the cmap is none that the peer may change."""
        if (is_administrative(key) or decides_quorum(key)) and not self.administers(peer):
            raise ServiceError(Code.ACCESS, f"only root and the daemon's own user may change {key}")

    def check_library_votes(self, peer: Credentials) -> None:
        """ServiceError ACCESS if the peer may not change votes by corosync's libraries. Corosync lets everybody do it
        who is let in; there is none in the ring of a managed cluster, whose votes are its administrators' matter."""
        if self._managed:
            self.check_administers(peer)

    def check_library_key(self, peer: Credentials, key: str) -> None:
        """As `check_key`, for corosync's libraries."""
        if is_administrative(key):
            self.check_key(peer, key)
        elif decides_quorum(key):
            self.check_library_votes(peer)
