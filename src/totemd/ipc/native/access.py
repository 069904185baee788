"""Access control for the daemon's sockets, decided once per connection from the client's uid and gid.

The kernel reports both as the socket's peer credentials. There are four levels of access:

- Administrator: root and the daemon's own user. This level is required for lasting changes to membership, quorum,
  access rights and the daemon's files, and for joining the CPG groups reserved for totemd.
- Full: the users and groups in the `uidgid` sections of corosync.conf. They may do everything else, so they can disrupt
  the ring. An administrator can add more at run time by setting the cmap key uidgid.uid.NUMBER or uidgid.gid.NUMBER
  to 1 (u8).
- Application: the users in the `applications` section. They may also send the requests marked `for_applications`,
  and otherwise count as readers.
- Read-only: the users listed only in the `readers` section. They may send only the requests marked `for_readers`.

Everybody else is rejected with a message that tells the operator what to configure.
"""

from collections.abc import Callable
from enum import Enum
from typing import Final

from totemd.config.model import AccessSettings
from totemd.errors import Code, ServiceError
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.reserved_groups import FILES as FILES
from totemd.ipc.native.reserved_groups import LOCKS as LOCKS
from totemd.ipc.native.reserved_groups import RESERVED as RESERVED
from totemd.ipc.native.reserved_groups import SURVEY as SURVEY
from totemd.services.cmap.rules import decides_quorum, is_administrative

ROOT_UID = 0

# The user configured for alerts may join this group even with read-only access.
ALERTS: Final = b"totemd.alerts"
"""The CPG group used to choose which node sends the cluster's alerts."""

APPLICATION_PREFIXES: Final = (b"app/", b"totemd-election/")
"""Name prefixes of the process groups that every application may join.

Other groups must be listed, because pacemaker, sbd, dlm and pmxcfs obey whoever is in theirs, and run as root.
"""


class Level(Enum):
    """What a connection may do. Administrators have FULL, and are recognized by their uid."""

    READER = "read-only"
    APPLICATION = "application"
    FULL = "full"


def denial(peer: Credentials, level: Level, *, for_applications: bool = False) -> ServiceError:
    """Return the error for a request that `level` does not allow. It names the lowest level that does."""
    advice = "for full access, list it in section uidgid of corosync.conf"
    if for_applications:
        advice = f"for process groups and elections, list it in section applications; {advice}"
    return ServiceError(Code.ACCESS, f"uid {peer.uid} has {level.value} access: {advice}")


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
        is_listed_reader = peer.uid in settings.reader_uids or peer.gid in settings.reader_gids
        if is_listed_reader or self.level(peer) is not Level.READER:
            return None
        how_to_edit = (
            "To edit the configuration, run: totemctl cluster config edit"
            if self._managed
            else "Edit corosync.conf, then run: totemctl reload"
        )
        return (
            f"uid {peer.uid} (gid {peer.gid}) may not use this socket; only root, uid {self.own_uid} and users "
            "listed in the configuration may. For read-only access, add the user to section readers; "
            "for process groups and elections, to section applications; for full access, "
            f"add a section uidgid with the line `uid: {peer.uid}`. {how_to_edit}"
        )

    def level(self, peer: Credentials) -> Level:
        """Return the highest level that applies to a client that is not refused. Call this once, when it connects."""
        if self._has_full_access(peer):
            return Level.FULL
        if peer.uid in self.settings.application_uids or peer.gid in self.settings.application_gids:
            return Level.APPLICATION
        return Level.READER

    def _has_full_access(self, peer: Credentials) -> bool:
        return (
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

    def check_group(self, peer: Credentials, group: bytes, level: Level) -> None:
        """Raise ServiceError (ACCESS) if the client `peer` may not join the cpg group `group`.

        A reader may join none, and an application only those that are open to applications. Only root and the daemon's
        own user may join the groups reserved for totemd. The system user totemd-alerts may always join ALERTS.
        """
        if group == ALERTS and peer.uid == self.settings.alerts_uid:
            return
        if level is Level.READER:
            raise denial(peer, level, for_applications=True)
        if group.startswith(RESERVED) and not self.administers(peer):
            raise ServiceError(
                Code.ACCESS,
                f"process groups whose names begin with {RESERVED.decode()} are reserved for root and the daemon's "
                "own user; choose another name",
            )
        if level is Level.APPLICATION and not self._is_open_to_applications(group):
            raise ServiceError(
                Code.ACCESS,
                f"uid {peer.uid} has application access: choose a group name that begins with app/, "
                "or add this one to applications.process_groups in corosync.conf",
            )

    def _is_open_to_applications(self, group: bytes) -> bool:
        # Many C programs count the terminating zero as part of the name.
        return group.startswith(APPLICATION_PREFIXES) or group.removesuffix(b"\0") in self.settings.application_groups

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
