"""Patroni's distributed configuration store (DCS) on totemd's shared files. Installed as patroni/dcs/totemd.py.

Each of Patroni's keys is a file. The leader and member keys are bound to a lease that only Patroni's loop renews.

A lease outlasts its holder's node by the failure timeout plus its whole length. To fail over sooner, the leader
rewrites its key with each renewal, and every member removes a key that it has seen unchanged for `ttl`. The leader
sent that write before anyone saw it, so neither way ends the key before its time.
"""

import json
import logging
import os
import pwd
import re
import secrets
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from posixpath import basename, dirname, normpath
from typing import Any, Final, NamedTuple, TypeVar

from patroni import dcs
from patroni.exceptions import DCSError

from totemd.client import (
    CannotConnect,
    ConnectionLost,
    Files,
    Refused,
    Rejected,
    TotemdClientError,
    Undecided,
    files,
    open_files,
)
from totemd.client.files import FileEntry
from totemd.client.requests import Request

T = TypeVar("T")
Step = Mapping[str, object]

logger = logging.getLogger(__name__)

RETRY_DELAY_S: Final = 0.1
SHORTEST_CALL_S: Final = 0.5
CLOCK_DRIFT: Final = 1.001
"""Ten times the tolerance of a common crystal."""

TRANSIENT: Final = ("no_quorum", "busy", "try_again", "open", "timeout", "unknown")
IS_BEFORE_3_2: Final = not hasattr(dcs, "Status")
GROUP: Final = re.compile("0|[1-9][0-9]*")


class TotemdError(DCSError):  # type: ignore[misc]
    """The shared files are not available. A primary then demotes itself, or enters failsafe mode."""


def _now() -> float:
    # NTP cannot speed this clock up.
    return time.clock_gettime(time.CLOCK_MONOTONIC_RAW)


def _has_code(error: Exception, *codes: str) -> bool:
    return isinstance(error, Refused) and error.code in codes


def _is_transient(error: Exception) -> bool:
    return isinstance(error, CannotConnect | ConnectionLost | Undecided) or _has_code(error, *TRANSIENT)


def _text(entry: FileEntry) -> str:
    if entry.data is None:
        # Taking the key for absent could make a second leader.
        raise TotemdError(f"{entry.path} in the shared files is not a file that this user may read")
    return entry.data.decode(errors="replace")


def _json_object(entry: FileEntry | None) -> dict[str, Any] | None:
    with suppress(ValueError):
        if entry is not None and isinstance(value := json.loads(_text(entry)), dict):
            return value
    return None


class LeaderKey(NamedTuple):
    """The leader's name, and for how many seconds after this write it may act as the leader."""

    name: str
    ttl: float
    version: int

    @classmethod
    def of(cls, entry: FileEntry) -> "LeaderKey":
        """Parse the key. One that was written by hand names the leader until someone removes it."""
        match _json_object(entry):
            case {"name": str(name), "ttl": int(ttl)} if ttl > 0:
                return cls(name, ttl, entry.version)
            case _:
                return cls(_text(entry).strip(), inf, entry.version)


class Lease(NamedTuple):
    name: str
    token: int
    ttl: int


class Store:
    """Requests to totemd-files that share one deadline.

    Each has its own connection, so that none of Patroni's threads waits for another.
    """

    def __init__(self, socket: str | None, base_path: str, timeout_s: float) -> None:
        self._socket = socket
        self._base_path = base_path
        self._deadline = _now() + timeout_s

    @property
    def left_s(self) -> float:
        return max(0.001, self._deadline - _now())

    def retrying(self, action: Callable[[], T]) -> T:
        """Repeat `action` until the deadline while totemd-files is down, busy or without quorum."""
        while True:
            try:
                return action()
            except TotemdClientError as error:
                if not _is_transient(error) or self.left_s < 2 * RETRY_DELAY_S:
                    raise
            time.sleep(RETRY_DELAY_S)

    def _connect(self) -> Files:
        if _now() > self._deadline:
            raise Refused("timeout", "totemd-files did not finish the request within retry_timeout")
        return open_files(self._socket, name="patroni", timeout_s=self.left_s)

    def call(self, request: Request[T]) -> T:
        with self._connect() as client:
            return client.call(request, timeout_s=self.left_s)

    def find(self, request: Request[T]) -> T | None:
        """Return the reply, or None if the path does not exist."""
        try:
            return self.call(request)
        except Rejected as error:
            if error.code != "not_found":
                raise
            return None

    def leader(self, path: str, *, consistent: bool = True) -> LeaderKey | None:
        entry = self.find(files.get(path, consistent=consistent))
        return None if entry is None else LeaderKey.of(entry)

    def read_tree(self, path: str) -> dict[str, FileEntry]:
        """Return the current keys below `path`, by relative path."""
        found: list[FileEntry] = []
        cursor = 0
        try:
            with self._connect() as client:
                while cursor or not found:
                    request = files.tree_part(path, consistent=not cursor, cursor=cursor)
                    part, cursor = client.call(request, timeout_s=self.left_s)
                    found += part.entries
        except Rejected as error:
            if error.code != "not_found" or found:
                raise
        return {one.path.removeprefix(f"{found[0].path}/"): one for one in found if one.kind != "directory"}

    def change(self, steps: Sequence[Step]) -> int:
        """Apply a transaction, and return its version."""
        request = files.change(steps, timeout_s=self.left_s, caller=self._owner())
        try:
            return self.call(request)
        except (Undecided, ConnectionLost) as error:
            if error.change is None:
                raise
            # A blind repetition of a compare-and-set would conflict with its own first attempt.
            outcome = self.retrying(partial(self.call, files.outcome(error.change, timeout_s=self.left_s)))
            if outcome.state != "done":
                raise
            return outcome.version

    def _owner(self) -> tuple[str, ...]:
        """Root's patronictl writes as the owner of the directory, or Patroni could not change what it creates."""
        for path in (self._base_path, dirname(self._base_path)) if os.geteuid() == 0 else ():
            if (entry := self.find(files.stat(path))) is not None:
                return entry.owner, entry.group
        return ()


class Observer(threading.Thread):
    """Removes a leader key that is not renewed, and wakes Patroni when the leader or the configuration changes."""

    def __init__(self, socket: str | None, store: Callable[[], Store], directory: str, wake: threading.Event) -> None:
        super().__init__(name="totemd-observer", daemon=True)
        self._socket = socket
        self._store = store
        self._directory = directory
        self._wake = wake
        self._key: LeaderKey | None = None
        self._expires_at = inf

    def run(self) -> None:
        while True:
            try:
                with open_files(self._socket, name="patroni") as client, client.watch(self._directory) as changes:
                    while True:
                        self._check_leader()
                        change = changes.next_change(min(60.0, max(0.0, self._expires_at - _now())))
                        if change is not None and change.path == f"{self._directory}/config":
                            self._wake.set()
            except (TotemdClientError, OSError) as error:
                # Patroni's loop reports the same fault.
                logger.debug("Cannot watch the leader key: %s", error)
                time.sleep(5 * RETRY_DELAY_S)

    def _check_leader(self) -> None:
        path = f"{self._directory}/leader"
        # The lease is enough here, because the removal names the version.
        key = self._store().leader(path, consistent=False)
        if key != self._key:
            if (key and key.name) != (self._key and self._key.name):
                self._wake.set()
            self._key = key
            self._expires_at = inf if key is None else _now() + key.ttl * CLOCK_DRIFT
        elif key is not None and _now() >= self._expires_at:
            try:
                self._store().change([{"do": "remove", "path": path, "if_version": key.version}])
                logger.info("The leader key of %s has expired", key.name)
            except Rejected as error:
                if error.code not in ("conflict", "not_found"):
                    raise
            self._expires_at = inf


class Totemd(dcs.AbstractDCS):  # type: ignore[misc]
    """The driver. Patroni 3.0 calls a key's version `index`, and passes neither `mpp` nor `leader`."""

    def __init__(self, config: dict[str, Any], *mpp: object) -> None:
        super().__init__(config, *mpp)
        self._socket: str | None = config.get("socket")
        self._directory: str = normpath(self.client_path(""))
        self._ttl = int(config.get("ttl") or 30)
        self._retry_timeout = float(config.get("retry_timeout") or 10)
        self._lease: Lease | None = None
        self._leader_until = -inf
        if not self._ctl:
            Observer(self._socket, self._store, self._directory, self.event).start()
            if IS_BEFORE_3_2:
                _start_with_standbys(self._own_standbys)

    @property
    def ttl(self) -> int:
        return self._ttl

    def set_ttl(self, ttl: int) -> None:
        if int(ttl) != self._ttl:
            self._ttl = int(ttl)
            # The next cycle binds the keys to a lease of the new length.
            self.event.set()

    def set_retry_timeout(self, retry_timeout: int) -> None:
        self._retry_timeout = float(retry_timeout)

    def watch(self, leader_version: object, timeout: float) -> bool:
        woken: bool = self.event.wait(timeout)
        if woken:
            self.event.clear()
        return woken

    # Requests

    def _store(self) -> Store:
        timeout_s = self._retry_timeout
        if (left_s := self._leader_until - _now()) > 0:
            # A cycle makes several calls. Together they must leave a primary the time to demote itself.
            timeout_s = min(timeout_s, max(left_s / 2, SHORTEST_CALL_S))
        return Store(self._socket, normpath(self._base_path), timeout_s)

    def _run(self, action: Callable[[Store], T], *, retry: bool = True) -> T:
        """Run `action` within `retry_timeout`, or raise TotemdError."""
        store = self._store()
        try:
            return store.retrying(partial(action, store)) if retry else action(store)
        except (TotemdClientError, OSError) as error:
            text = f"totemd: {error}"
            if _has_code(error, "not_found"):
                namespace = dirname(normpath(self._base_path))
                text += (
                    f". Create the namespace as root: totemctl files mkdir -p {namespace} && "
                    f"totemctl files chmod 700 {namespace} --owner {_user()}"
                )
            logger.error("%s", text)
            raise TotemdError(text) from None

    def _try(self, action: Callable[[Store], int], *, retry: bool = True) -> int:
        """Like `_run`, for the methods that report a failure by their result, here 0."""
        try:
            return self._run(action, retry=retry)
        except TotemdError:
            return 0

    def _put(self, store: Store, path: str, value: str, version: int | None = None, lease: Lease | None = None) -> int:
        """Write a key. Return its new version, or 0 if it does not have `version` (0: absent)."""
        directories = dict.fromkeys([normpath(self._base_path), self._directory, dirname(path)])
        steps: list[Step] = [{"do": "directory", "path": one, "may_exist": True, "mode": 0o700} for one in directories]
        put = {"do": "put", "path": path, "data": value.encode(), "if_version": version, "mode": 0o600}
        steps.append(put if lease is None else put | {"lock": lease.name, "token": lease.token})
        try:
            return store.change(steps)
        except Rejected as error:
            if error.code == "conflict" or (version == 0 and error.code == "exists"):
                return 0
            raise

    def _remove(self, store: Store, path: str, version: int | None = None) -> bool:
        """Remove a key or a directory. Return False if it does not have `version`."""
        try:
            store.change([{"do": "remove", "path": path, "whole": True, "if_version": version}])
        except Rejected as error:
            if error.code not in ("conflict", "not_found"):
                raise
            return version is None
        return True

    def _set(self, path: str, value: str, version: int | None = None) -> int:
        return self._try(lambda store: self._put(store, path, value, version))

    def _report(self, path: str, value: str) -> bool:
        """Write a key in one attempt: Patroni's next cycle writes it again."""
        return bool(self._try(lambda store: self._put(store, path, value), retry=False))

    def _delete(self, path: str, version: int | None = None) -> bool:
        return bool(self._try(lambda store: self._remove(store, path, version)))

    def _renewed_lease(self, store: Store) -> Lease:
        lease, ttl = self._lease, self._ttl
        if lease is not None and lease.ttl == ttl:
            try:
                store.call(files.lock_renew(lease.name, lease.token, timeout_s=store.left_s))
                return lease
            except Rejected as error:
                if error.code != "conflict":
                    raise
        name = f"{_user()}/patroni/{secrets.token_hex(8)}"
        lease = self._lease = Lease(name, store.call(files.lock_acquire(name, ttl * 1000)), ttl)
        return lease

    # Reading

    def _load_cluster(self, path: str, loader: Callable[[str], T]) -> T:
        return loader(path)

    def _own_standbys(self) -> list[str]:
        """Return the standbys that, at the last read, could be promoted in place of this member."""
        sync = self._cluster.sync
        return list(sync.members) if sync.leader == self._name else []

    def _postgresql_cluster_loader(self, path: str) -> Any:
        return self._cluster_from(self._run(lambda store: store.read_tree(normpath(path))))

    def _mpp_cluster_loader(self, path: str) -> dict[int, Any]:
        groups: dict[int, dict[str, FileEntry]] = {}
        for name, entry in self._run(lambda store: store.read_tree(normpath(path))).items():
            group, _, key = name.partition("/")
            if key and GROUP.fullmatch(group):
                groups.setdefault(int(group), {})[key] = entry
        return {group: self._cluster_from(keys) for group, keys in groups.items()}

    # Their names before Patroni 3.3.
    _cluster_loader = _postgresql_cluster_loader
    _citus_cluster_loader = _mpp_cluster_loader

    def _cluster_from(self, keys: Mapping[str, FileEntry]) -> Any:
        def parsed(name: str, kind: Any) -> Any:
            return kind.from_node(keys[name].version, _text(keys[name])) if name in keys else None

        members = {
            basename(path): dcs.Member.from_node(entry.version, basename(path), entry.lease, _text(entry))
            for path, entry in keys.items()
            if f"{dirname(path)}/" == self._MEMBERS
        }
        leader = None
        if (entry := keys.get(self._LEADER)) is not None:
            name = LeaderKey.of(entry).name
            leader = dcs.Leader(entry.version, entry.lease, members.get(name) or dcs.Member(-1, name, None, {}))
        fields = {
            "initialize": _text(keys[self._INITIALIZE]) if self._INITIALIZE in keys else None,
            "config": parsed(self._CONFIG, dcs.ClusterConfig),
            "leader": leader,
            "members": list(members.values()),
            "failover": parsed(self._FAILOVER, dcs.Failover),
            "sync": parsed(self._SYNC, dcs.SyncState) or dcs.SyncState.from_node(None, None),
            "history": parsed(self._HISTORY, dcs.TimelineHistory),
            "failsafe": _json_object(keys.get(self._FAILSAFE)),
        }
        status = _json_object(keys.get(self._STATUS))
        if IS_BEFORE_3_2:
            fields["last_lsn"], fields["slots"] = (status or {}).get(self._OPTIME) or 0, (status or {}).get("slots")
        else:
            fields["status"] = dcs.Status.from_node(status)
        return dcs.Cluster(*(fields[name] for name in dcs.Cluster._fields if name != "workers"))

    # The leader key

    def _lead(self, store: Store, may_replace: Callable[[LeaderKey], bool]) -> bool:
        """Write the leader key, if there is none or `may_replace` accepts it."""
        # The write fails if the key or the lease has just expired, or another member was faster.
        while True:
            began, lease = _now(), self._renewed_lease(store)
            key = store.leader(self.leader_path)
            if key is not None and not may_replace(key):
                return False
            value = json.dumps({"name": self._name, "ttl": lease.ttl})
            if self._put(store, self.leader_path, value, 0 if key is None else key.version, lease):
                self._leader_until = began + lease.ttl
                return True

    def attempt_to_acquire_leader(self) -> bool:
        return self._run(lambda store: self._lead(store, lambda key: False))

    def _update_leader(self, leader: object = None) -> bool:
        # By name, so that a restarted Patroni keeps its primary.
        return self._run(lambda store: self._lead(store, lambda key: key.name == self._name))

    def take_leader(self) -> bool:
        return bool(self._try(lambda store: self._lead(store, lambda key: True)))

    def _delete_leader(self, leader: object = None) -> bool:
        def resign(store: Store) -> bool:
            key = store.leader(self.leader_path)
            return key is not None and key.name == self._name and self._remove(store, self.leader_path, key.version)

        self._leader_until = -inf
        return bool(self._try(resign))

    # The other keys

    def touch_member(self, data: Mapping[str, object]) -> bool:
        def touch(store: Store) -> int:
            return self._put(store, self.member_path, value, lease=self._renewed_lease(store))

        value = json.dumps(data, separators=(",", ":"))
        return bool(self._try(touch, retry=False))

    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:
        return bool(self._set(self.initialize_path, sysid, 0 if create_new else None))

    def cancel_initialization(self) -> bool:
        return self._delete(self.initialize_path)

    def delete_cluster(self) -> bool:
        return self._delete(self._directory)

    def set_config_value(self, value: str, version: int | None = None, index: int | None = None) -> bool:
        return bool(self._set(self.config_path, value, version or index))

    def set_failover_value(self, value: str, version: int | None = None, index: int | None = None) -> bool:
        return bool(self._set(self.failover_path, value, version or index))

    def set_sync_state_value(self, value: str, version: int | None = None, index: int | None = None) -> int:
        # Patroni takes any result other than a bool for the new version.
        return self._set(self.sync_path, value, version or index) or False

    def delete_sync_state(self, version: int | None = None, index: int | None = None) -> bool:
        return self._delete(self.sync_path, version or index)

    def set_history_value(self, value: str) -> bool:
        return self._report(self.history_path, value)

    def _write_status(self, value: str) -> bool:
        return self._report(self.status_path, value)

    def _write_failsafe(self, value: str) -> bool:
        return self._report(self.failsafe_path, value)

    def _write_leader_optime(self, last_lsn: str) -> bool:
        # Only for members older than Patroni 2.1, which cannot use this driver.
        return True


def _start_with_standbys(standbys: Callable[[], list[str]]) -> None:
    """Make an old Patroni keep synchronous_standby_names when it starts.

    It would clear the setting while the key `sync` still names the standbys, so a failover could lose commits.
    Withdrawing them from the key instead would leave nobody to promote. Patroni creates its SyncHandler after its first
    read of the keys, and before it first writes postgresql.conf.
    """
    from patroni.postgresql.sync import SyncHandler

    create = SyncHandler.__init__

    def create_with_standbys(handler: Any, postgresql: Any) -> None:
        create(handler, postgresql)
        if not postgresql.major_version:
            # There is no database.
            return
        if names := standbys():
            handler.set_synchronous_standby_names(names)

    SyncHandler.__init__ = create_with_standbys


def _user() -> str:
    return pwd.getpwuid(os.geteuid()).pw_name
