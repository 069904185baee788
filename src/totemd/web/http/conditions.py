"""Parses and evaluates the preconditions of a request (RFC 9110, section 13). No IO."""

import calendar
import re
import time
from contextlib import suppress
from email.utils import formatdate
from hashlib import blake2b
from typing import Final

from starlette.datastructures import Headers

from totemd.client.errors import Refused
from totemd.record import record

_TAG: Final = r'(?:W/)?"[\x21\x23-\x7e\x80-\xff]*"'
TAGS_PATTERN: Final = rf"^(?:\*|[0-9]{{1,19}}|[ \t,]*{_TAG}(?:[ \t]*,[ \t,]*{_TAG})*[ \t,]*)$"
"""The form of If-Match and If-None-Match. The console of release 0.6 sends the version 0 without quotes."""
_DATE_FORMATS: Final = ("%a, %d %b %Y %H:%M:%S GMT", "%A, %d-%b-%y %H:%M:%S GMT", "%a %b %d %H:%M:%S %Y")


@record
class Validator:
    """The state of a resource on which a change can depend.

    `content` is for a representation that also shows things without a version, such as where a service runs. It makes
    the ETag "VERSION-DIGEST". Reads compare the whole tag, and changes only the version.
    """

    version: int
    modified_ns: int = 0
    content: bytes = b""

    @property
    def modified(self) -> int | None:
        """The time of the last change in seconds, if it is known. It never lies in the future."""
        return int(min(self.modified_ns // 10**9, time.time())) if self.modified_ns > 0 else None

    def headers(self) -> dict[str, str]:
        """Return the ETag and Last-Modified headers."""
        tag = f'"{self.version}-{digest(self.content)}"' if self.content else f'"{self.version}"'
        return {"ETag": tag} | (
            {} if self.modified is None else {"Last-Modified": formatdate(self.modified, usegmt=True)}
        )


class Conditions:
    """The preconditions of one request. True if there are any. The constructor raises Refused for a malformed one."""

    def __init__(self, headers: Headers) -> None:
        self._match = _tags(headers, "If-Match")
        self._none_match = _tags(headers, "If-None-Match")
        since = field(headers, "If-Unmodified-Since")
        self._unmodified_since = parse_date(since)
        if since is not None and self._unmodified_since is None:
            raise _failed("If-Unmodified-Since", "expected a date, as in the header Last-Modified")
        # Without a valid date the client gets the whole content, which is never wrong.
        self._modified_since = parse_date(field(headers, "If-Modified-Since"))
        self.names = [name for name in ("If-Match", "If-None-Match", "If-Unmodified-Since") if name in headers]
        """The headers in this request that can forbid a change."""
        self.matches_any = "*" in self._match
        """Whether If-Match is *, which names no version."""
        self.were_checked = False

    def __bool__(self) -> bool:
        return bool(self.names)

    def check(self, current: Validator | None) -> None:
        """Raise Refused unless a change may go ahead. `current` is None if the resource does not exist.

        The caller must then make the change depend on that same version, or check again.
        """
        self.were_checked = True
        # The tag "0" matches a resource that does not exist.
        tag = f'"{current.version if current else 0}"'
        match, none_match = (
            [re.sub(r'-[0-9a-f]+"$', '"', one) for one in tags] for tags in (self._match, self._none_match)
        )
        self._require_unchanged(match, current is not None, tag, current.modified if current else None)
        if current and _matches_weakly(none_match, tag):
            raise _failed("If-None-Match", f"the resource exists, with version {current.version}")

    def is_not_modified(self, tag: str | None, modified: int | None) -> bool:
        """Return whether a read of an existing resource gets 304. Raise Refused if it gets 412."""
        self._require_unchanged(self._match, True, tag, modified)
        if self._none_match:
            return _matches_weakly(self._none_match, tag)
        return modified is not None and self._modified_since is not None and modified <= self._modified_since

    def refuse(self) -> None:
        """Raise Refused if there is a precondition. This is for changes that cannot depend on one."""
        if self:
            text = f"nothing was changed, because this operation cannot evaluate {self.names[0]}: omit the header"
            raise Refused("precondition_failed", text)

    def _require_unchanged(self, match: list[str], exists: bool, tag: str | None, modified: int | None) -> None:
        missing = "" if exists else "the resource does not exist"
        if match:
            if tag not in match and not (exists and "*" in match):
                weak = "; a weak tag never matches" if f"W/{tag}" in match else ""
                raise _failed("If-Match", missing or f"the current tag is {tag or 'unknown'}{weak}")
        elif self._unmodified_since is not None:
            if modified is None:
                raise _failed("If-Unmodified-Since", missing or "the resource has no date; use If-Match instead")
            if modified > self._unmodified_since:
                raise _failed("If-Unmodified-Since", f"the last change was on {formatdate(modified, usegmt=True)}")


def digest(content: bytes) -> str:
    """Return a hash of `content` for use in an ETag."""
    return blake2b(content, digest_size=12).hexdigest()


def field(headers: Headers, name: str) -> str | None:
    """Return a header's value, with repeated lines joined, or None if it is absent."""
    return ", ".join(headers.getlist(name)) if name in headers else None


def parse_date(text: str | None) -> int | None:
    """Return an HTTP date as seconds since 1970, or None if `text` is not one."""
    for form in _DATE_FORMATS if text else ():
        with suppress(ValueError):
            return calendar.timegm(time.strptime(text or "", form))
    return None


def _tags(headers: Headers, name: str) -> list[str]:
    text = field(headers, name)
    if text is None:
        return []
    if not re.fullmatch(TAGS_PATTERN, text):
        raise Refused("bad_request", f'invalid {name}: expected *, or ETags with their quotes, such as "17"')
    return [f'"{int(text)}"'] if text.isdigit() else re.findall(_TAG, text) or ["*"]


def _matches_weakly(tags: list[str], tag: str | None) -> bool:
    return any(one.removeprefix("W/") in ("*", tag) for one in tags)


def _failed(header: str, reason: str) -> Refused:
    return Refused("precondition_failed", f"{header} does not hold: {reason}")
