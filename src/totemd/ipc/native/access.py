"""Access control for the daemon's sockets, decided once per connection from the client's uid and gid.

The kernel reports both as the socket's peer credentials. There are three levels of access:

- Administrator: root and the daemon's own user. This level is required for lasting changes to membership, quorum,
  access rights and the daemon's files, and for joining the CPG groups reserved for totemd.
- Full: the users and groups in the `uidgid` sections of corosync.conf. They may do everything else, so they can disrupt
  the ring. An administrator can add more at run time by setting the cmap key uidgid.uid.NUMBER or uidgid.gid.NUMBER
  to 1 (u8).
- Read-only: the users listed only in the `readers` section. They may send only the requests marked `for_readers`.

Everybody else is rejected with a message that tells the operator what to configure.
"""

from collections.abc import Callable
from typing import Final

from totemd.config.model import AccessSettings
from totemd.errors import Code, ServiceError
from totemd.ipc.native.ports import Credentials
from totemd.services.cmap.rules import decides_quorum, is_administrative

ROOT_UID = 0

RESERVED: Final = b"totemd."
"""Name prefix of the process groups that totemd's own programs use."""

FILES: Final = RESERVED + b"files"
"""The CPG group that carries the messages of the replicated file system."""

# By joining, a process declares that it renews its own clients' locks, and that it will not expire the locks of the
# other group members' clients.
LOCKS: Final = RESERVED + b"locks"
"""The CPG group in which the file system daemons (totemd-files) agree on how cluster locks expire."""

SURVEY: Final = RESERVED + b"survey"
"""The CPG group in which the file system daemons report the state of their replicas, for the health checks."""

# The user configured for alerts may join this group even with read-only access.
ALERTS: Final = b"totemd.alerts"
"""The CPG group used to choose which node sends the cluster's alerts."""


class AccessPolicy:
    """Decides what a local client may do, based on its uid and gid. Replacing `settings` affects only new
    connections.
    """

    def __init__(
        self,
        own_uid: int,
        settings: AccessSettings,
        granted: Callable[[str], bool] = lambda key: False,
        *,
        managed: bool = False,
    ) -> None:
        """Create the policy that decides what each client may do. `own_uid` is the user that the daemon runs as.

        `granted(key)` returns whether a cmap key such as uidgid.uid.1000 currently grants access.

        `managed` says whether totemd replicates corosync.conf across the cluster. If so, only root and `own_uid` may
        change votes.
        """
        self.own_uid = own_uid
        self.settings = settings
        self._granted = granted
        self._managed = managed

    def refusal(self, peer: Credentials) -> str | None:
        """Return None if the client may connect; otherwise a message that says why not and how to grant access."""
        settings = self.settings
        if not self.reads_only(peer) or peer.uid in settings.reader_uids or peer.gid in settings.reader_gids:
            return None
        how_to_edit = (
            "To edit the configuration, run: totemctl cluster config edit"
            if self._managed
            else "Edit corosync.conf, then run: totemctl reload"
        )
        return (
            f"uid {peer.uid} (gid {peer.gid}) may not use this socket; only root, uid {self.own_uid} and users "
            "listed in the configuration may. For read-only access, add the user to section readers; for full access, "
            f"add a section uidgid with the line `uid: {peer.uid}`. {how_to_edit}"
        )

    def reads_only(self, peer: Credentials) -> bool:
        """Return whether the client lacks write access. Call this once, when it connects.

        Root, the daemon's own user, and the users and groups in a `uidgid` section or cmap key have write access.
        """
        return not (
            self.administers(peer)
            or peer.uid in self.settings.uids
            or peer.gid in self.settings.gids
            or self._granted(f"uidgid.uid.{peer.uid}")
            or self._granted(f"uidgid.gid.{peer.gid}")
        )

    def administers(self, peer: Credentials) -> bool:
        """Return whether the client is an administrator: root or the daemon's own user."""
        return peer.uid in (ROOT_UID, self.own_uid)

    def check_administers(self, peer: Credentials) -> None:
        """Raise ServiceError (ACCESS) unless the client runs as root or as the daemon's own user."""
        if not self.administers(peer):
            raise ServiceError(Code.ACCESS, "only root and the daemon's own user may send this request")

    def check_group(self, peer: Credentials, group: bytes, *, reads_only: bool = False) -> None:
        """Raise ServiceError (ACCESS) if the client `peer` may not join the cpg group `group`.

        A client with read-only access (`reads_only`) may not join any group. Only root and the daemon's own user may
        join the groups reserved for totemd. As an exception, the system user totemd-alerts may always join the group of
        totemd's alerting service.
        """
        if group == ALERTS and peer.uid == self.settings.alerts_uid:
            return
        if reads_only:
            raise ServiceError(
                Code.ACCESS,
                f"uid {peer.uid} has read-only access: "
                "for full access, add the user to section uidgid of corosync.conf",
            )
        if group.startswith(RESERVED) and not self.administers(peer):
            raise ServiceError(
                Code.ACCESS,
                f"process groups whose names begin with {RESERVED.decode()} are reserved for root and the daemon's "
                "own user; choose another name",
            )

    def check_key(self, peer: Credentials, key: str) -> None:
        """Raise ServiceError (ACCESS) if an ordinary user changes a cmap key that affects privileges or quorum.

        Only root and the daemon's own user may change such keys.
        """
        if (is_administrative(key) or decides_quorum(key)) and not self.administers(peer):
            raise ServiceError(Code.ACCESS, f"only root and the daemon's own user may change {key}")

    def check_library_votes(self, peer: Credentials) -> None:
        """Raise ServiceError (ACCESS) if the libvotequorum or libcmap client `peer` may not change quorum votes.

        If totemd manages corosync.conf, the client must run as root or as the daemon's own user. In other clusters,
        every client passes this check.
        """
        # An unmanaged cluster behaves like corosync, where any client with full access may change votes. A managed
        # cluster has only totemd nodes, and allows only administrators.
        if self._managed:
            self.check_administers(peer)

    def check_library_key(self, peer: Credentials, key: str) -> None:
        """Authorize a libcmap client's change to `key`. Raises ServiceError (ACCESS) if it is not allowed."""
        # Only administrators may change administrative keys, such as access rights. In a managed cluster, the same goes
        # for keys that affect quorum.
        if is_administrative(key):
            self.check_key(peer, key)
        elif decides_quorum(key):
            self.check_library_votes(peer)
