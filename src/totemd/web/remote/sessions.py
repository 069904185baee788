"""Shares the sessions of API tokens between the nodes, so that a login survives a failover.

A session is a shared file with the token, encrypted under a key that only the browser has. Its secret has three parts:
GROUP.KEY.VERSION. The group is the same for all sessions of a token. The file's version keeps a restored backup from
reviving a session. Without remote access, or without quorum, a new session is valid on its own node only.
"""

import json
import re
import secrets
import time
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import trio
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from totemd.client import AsyncFiles
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.files import FileEntry
from totemd.elapsed import Ages, ClockSetting, ClockSettings, Dated
from totemd.host.boot import read_boot
from totemd.host.web.settings import SESSIONS
from totemd.record import record, replace
from totemd.web.callers import Caller, ends_session, identify
from totemd.web.logins import PER_USER_MAX, SESSION_S, IssuedSecret, Logins
from totemd.web.remote.cluster import open_store

TIMEOUT_S: Final = 3.0
LOGIN_INTERVAL_S: Final = 1.0
"""How often a token with PER_USER_MAX sessions may replace one, so that logins cannot crowd out the files' history."""
UNVERIFIED_MAX: Final = 1000
"""The limit on logouts that wait for the store, although this node has never seen their sessions."""

_SECRET: Final = re.compile(r"([0-9a-f]{16})\.([0-9a-f]{64})\.([0-9]{1,20})")
_CORRECTION: Final = ".correction"
"""The suffix of a file with the seconds to add to a session's date. The session's own file must keep its version."""
# Each key encrypts one message.
_NONCE: Final = bytes(12)


@record
class _Begun:
    """A session that this node has dated, and the correction of that date in the shared files."""

    setting: ClockSetting
    correction_s: int | None = 0
    """None if unknown."""


class Sessions:
    """The browser sessions of all nodes. `logins` has this node's own, and a copy of each shared one seen here."""

    def __init__(self, logins: Logins) -> None:
        self.logins = logins
        self._ended: dict[str, float] = {}
        """The files of sessions whose logout is not stored yet, with the time at which they expire at the latest."""
        self._next_login: dict[str, float] = {}
        self._ages = Ages[str]()
        """The ages of the sessions' files, whose dates may stem from a wrong clock."""
        self._clock = ClockSettings()
        self._begun: dict[str, _Begun] = {}
        self._clock_file: Path | None = None
        self._saved_setting: ClockSetting | None = None

    def load_clock(self, file: Path) -> None:
        """Take over what the last run knew of the clock. After a reboot, that is only the date that it had reached."""
        self._clock_file = file
        with suppress(OSError):
            self._clock = ClockSettings(file.stat().st_mtime)
            self._clock.observe(time.time(), trio.current_time())
            for setting, (path,) in self._clock.take_over(read_boot(), file.read_bytes()):
                self._begun[path] = _Begun(setting, None if setting.behind_s else 0)
        self.save_clock()

    def save_clock(self) -> None:
        """Leave that knowledge for the next run, which ignores a damaged file."""
        if self._clock_file is None:
            return
        self._clock.observe(time.time(), trio.current_time())
        dated: list[Dated] = [(begun.setting, (path,)) for path, begun in self._begun.items()]
        with suppress(OSError):
            self._clock_file.write_bytes(self._clock.hand_over(read_boot(), dated))
            self._saved_setting = self._clock.setting

    async def follow_clock(self) -> None:
        """Tell all nodes by how much a wrong clock has misdated this node's sessions. Call this every few seconds."""
        self._clock.observe(time.time(), trio.current_time())
        if self._clock.setting is not self._saved_setting:
            self.save_clock()
        for path, begun in list(self._begun.items()):
            correction_s = self._clock.correction_s(begun.setting)
            if correction_s != begun.correction_s:
                with trio.move_on_after(TIMEOUT_S), suppress(TotemdClientError):
                    async with open_store() as store:
                        await store.put(path + _CORRECTION, b"%d" % correction_s, mode=0o600)
                    self._begun[path] = replace(begun, correction_s=correction_s)
                    continue
                return

    async def begin(self, name: str, token: str) -> str:
        """Start a session with the rights of an API token, and return its secret."""
        group, key = sha256(f"web sessions {token}".encode()).hexdigest()[:16], secrets.token_hex(32)
        date = time.time()
        self._clock.observe(date, trio.current_time())
        begun = _Begun(self._clock.setting)
        plain = json.dumps({"name": name, "token": token, "until": date + SESSION_S}).encode()
        secret = ""
        with trio.move_on_after(TIMEOUT_S), suppress(TotemdClientError):
            async with open_store() as store:
                stale = await self._displaced(group, await store.list(SESSIONS))
                version = await store.put(_path(group, key), _cipher(key).encrypt(_NONCE, plain, None), mode=0o600)
                secret = f"{group}.{key}.{version}"
                self._begun[_path(group, key)] = begun
                self.save_clock()
                for entry in stale:
                    await _remove(store, entry.path)
        if not secret:
            return self.logins.with_token(name, token, trio.current_time())
        now = trio.current_time()
        self.logins.sessions.keep(secret, IssuedSecret(f"token {name}", now + SESSION_S, None, token), now)
        return secret

    async def _displaced(self, group: str, entries: tuple[FileEntry, ...]) -> list[FileEntry]:
        """Return the sessions that a new one in `group` displaces, and those that have expired."""
        sessions = {entry.path: entry for entry in entries if not entry.path.endswith(_CORRECTION)}
        self._begun = {path: begun for path, begun in self._begun.items() if path in sessions}
        own = [entry for path, entry in sessions.items() if path.startswith(f"{SESSIONS}/{group}")]
        own.sort(key=lambda entry: entry.version)
        if len(own) >= PER_USER_MAX:
            now = trio.current_time()
            self._next_login = {other: at for other, at in self._next_login.items() if at > now}
            turn = self._next_login.get(group, now)
            self._next_login[group] = min(turn + LOGIN_INTERVAL_S, now + 2 * TIMEOUT_S)
            await trio.sleep_until(turn)
        self._ages.keep_only(entry.path for entry in entries)
        expired = [entry for entry in entries if self._has_lasted(entry.path)]
        return own[: 1 - PER_USER_MAX] + expired

    def _has_lasted(self, path: str) -> bool:
        return self._ages.see(path, trio.current_time()) >= SESSION_S

    async def find(self, session: str) -> IssuedSecret | None:
        """Return a valid session, which may have begun on another node."""
        if parts := _SECRET.fullmatch(session):
            await self._load(parts)
            if _path(parts[1], parts[2]) in self._ended:
                self.logins.end(session)
        return self.logins.find(session, trio.current_time())

    async def identify(self, secret: str, daemon_socket: str | None) -> Caller:
        """Like `callers.identify`, for the sessions of all nodes. One with a revoked token ends everywhere."""
        login = await self.find(secret)
        try:
            return await identify(secret, self.logins, daemon_socket)
        except Refused as refusal:
            if login is not None and ends_session(refusal):
                await self.log_out(secret)
            raise

    async def _load(self, secret: re.Match[str]) -> bool:
        """Update this node's copy of a session. Return whether the store has answered."""
        with trio.move_on_after(TIMEOUT_S), suppress(TotemdClientError):
            async with open_store() as store:
                found = await _read(store, secret[1], secret[2], int(secret[3]))
                path = _path(secret[1], secret[2])
                if found is not None and self._has_lasted(path):
                    self._ended[path] = trio.current_time() + SESSION_S
                    found = None
            if found is None:
                self.logins.end(secret[0])
            else:
                self.logins.sessions.keep(secret[0], found, trio.current_time())
            return True
        return False

    async def log_out(self, session: str) -> bool:
        """End a session. Return False if the other nodes cannot be told yet; `retry_logouts` then does that."""
        if (parts := _SECRET.fullmatch(session)) is None:
            self.logins.end(session)
            return True
        is_certain = await self._load(parts)
        is_valid = self.logins.find(session, trio.current_time()) is not None
        self.logins.end(session)
        path = _path(parts[1], parts[2])
        # A session that only seems expired would return when the clock is corrected.
        if is_certain and not is_valid and await _is_gone(path, int(parts[3])):
            return True
        if is_valid or len(self._ended) < UNVERIFIED_MAX:
            self._ended[path] = trio.current_time() + SESSION_S
            await self.retry_logouts()
            return path not in self._ended
        return False

    async def retry_logouts(self) -> None:
        """Remove the files of the sessions that have ended."""
        self._ended = {path: until for path, until in self._ended.items() if until > trio.current_time()}
        if self._ended:
            with trio.move_on_after(TIMEOUT_S), suppress(TotemdClientError):
                async with open_store() as store:
                    for path in list(self._ended):
                        await _remove(store, path)
                        self._ended.pop(path, None)


def _path(group: str, key: str) -> str:
    return f"{SESSIONS}/{group}-{sha256(f'name {key}'.encode()).hexdigest()[:32]}"


def _cipher(key: str) -> AESGCM:
    return AESGCM(bytes.fromhex(key))


async def _read(store: AsyncFiles, group: str, key: str, version: int) -> IssuedSecret | None:
    try:
        entry = await store.get(_path(group, key))
        session = json.loads(_cipher(key).decrypt(_NONCE, entry.data or b"", None))
    except InvalidTag:
        return None
    except Refused as refusal:
        if refusal.code in ("not_found", "access"):
            return None
        raise
    until = session["until"] + await _read_correction_s(store, _path(group, key))
    left_s = min(until - time.time(), SESSION_S)
    if entry.version != version or left_s <= 0:
        return None
    return IssuedSecret(f"token {session['name']}", trio.current_time() + left_s, None, session["token"])


async def _is_gone(path: str, version: int) -> bool:
    with trio.move_on_after(TIMEOUT_S), suppress(TotemdClientError):
        async with open_store() as store:
            try:
                return (await store.get(path)).version != version
            except Refused as refusal:
                return refusal.code in ("not_found", "access")
    return False


async def _read_correction_s(store: AsyncFiles, path: str) -> int:
    try:
        text = (await store.get(path + _CORRECTION)).data or b""
    except Refused as refusal:
        if refusal.code in ("not_found", "access"):
            return 0
        raise
    return int(text) if re.fullmatch(rb"-?[0-9]{1,11}", text) else 0


async def _remove(store: AsyncFiles, path: str) -> None:
    try:
        await store.remove(path)
    except Refused as refusal:
        if refusal.code != "not_found":
            raise
