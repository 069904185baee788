"""Requests about the replicated configuration: show, validate, propose, history, rollback, rotate_key.

The daemon carries them out through `ConfigurationPort`.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, Protocol

from totemd.ipc.native.arguments import Argument, Arguments, integer, text
from totemd.ipc.native.cluster_requests import Done, answer_by, not_managed, who_asks
from totemd.ipc.native.table import LATER, Request
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S, ROLLBACK_AFTER_MAX_S, TEXT_MAX_BYTES, VERSION_MAX, WHAT_MAX

if TYPE_CHECKING:
    from totemd.ipc.native.session import Session


class ConfigurationPort(Protocol):
    """The interface through which the daemon carries out requests that show or change the replicated configuration.

    `who` identifies the caller in the configuration history. A ServiceError, raised or passed to `done`, means that the
    request was rejected before any node was asked. The outcome of a change is in the reply's value.
    """

    def show(self, version: int | None) -> Mapping[str, object]:
        """Return the text and details of the configuration with this `version`, or of the active one if `version` is
        None."""

    def history(self) -> Mapping[str, object]:
        """Return the latest changes, oldest first."""

    def validate(self, text: str, done: Done) -> None:
        """Check whether every member would accept `text` as the cluster's configuration, without applying it."""

    def propose(
        self, text: str, base_version: int | None, rollback_after_s: int, who: str, what: str, done: Done
    ) -> None:
        """Propose `text` as the next version of the cluster's configuration. `base_version` is the version that the
        text was derived from."""

    def roll_back(self, version: int | None, who: str, done: Done) -> None:
        """Propose the text of an earlier version (None: the previous one) as the next version."""

    def rotate_key(self, who: str, done: Done) -> None:
        """Switch the ring's encryption to a new key."""


def _replicated(session: "Session") -> ConfigurationPort:
    """Return the daemon's handler for replicated configuration requests. Raise ServiceError (NOT_SUPPORTED) if the
    cluster is not managed."""
    if session.services.replicated is None:
        raise not_managed(", then: totemctl reload")
    return session.services.replicated


def _show(session: "Session", ident: int, given: Arguments) -> object:
    return _replicated(session).show(given["version"])


def _history(session: "Session", ident: int, given: Arguments) -> object:
    return _replicated(session).history()


def _validate(session: "Session", ident: int, given: Arguments) -> object:
    _replicated(session).validate(given["text"], answer_by(session, ident))
    return LATER


def _propose(session: "Session", ident: int, given: Arguments) -> object:
    _replicated(session).propose(
        given["text"],
        given["base_version"],
        given["rollback_after_s"],
        who_asks(session),
        given["what"],
        answer_by(session, ident),
    )
    return LATER


def _rollback(session: "Session", ident: int, given: Arguments) -> object:
    _replicated(session).roll_back(given["version"], who_asks(session), answer_by(session, ident))
    return LATER


def _rotate_key(session: "Session", ident: int, given: Arguments) -> object:
    _replicated(session).rotate_key(who_asks(session), answer_by(session, ident))
    return LATER


_TEXT: Final = Argument("text", text(TEXT_MAX_BYTES))
_VERSION: Final = integer(0, VERSION_MAX)

CONFIG_REQUESTS = (
    Request("config_show", (Argument("version", _VERSION, False, None),), _show, for_readers=True),
    Request("config_history", (), _history, for_readers=True),
    Request("config_validate", (_TEXT,), _validate),
    Request(
        "config_propose",
        (
            _TEXT,
            Argument("base_version", _VERSION, False, None),
            Argument("what", text(WHAT_MAX, empty=True), False, ""),
            Argument("rollback_after_s", integer(1, ROLLBACK_AFTER_MAX_S), False, ROLLBACK_AFTER_DEFAULT_S),
        ),
        _propose,
        administrative=True,
    ),
    Request("config_rollback", (Argument("version", _VERSION, False, None),), _rollback, administrative=True),
    Request("config_rotate_key", (), _rotate_key, administrative=True),
)
