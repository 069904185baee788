"""Requests about the replicated configuration: show, validate, propose, history, rollback, rotate_key.

The daemon carries them out through `ConfigurationPort`.
"""

from collections.abc import Mapping
from typing import Final

from totemd.ipc.native.arguments import BOOLEAN, Argument, Arguments, integer, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.cluster_requests import deferred_answer, describe_caller, not_managed
from totemd.ipc.native.ports import ConfigurationPort
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S, ROLLBACK_AFTER_MAX_S, TEXT_MAX_BYTES, VERSION_MAX, WHAT_MAX
from totemd.redaction import without_secrets


def _replicated(services: Services) -> ConfigurationPort:
    """Return the interface for reading and changing the corosync.conf that totemd replicates to all nodes.

    Raise ServiceError (NOT_SUPPORTED) if the file is maintained by hand instead.
    """
    if services.replicated is None:
        raise not_managed(", then: totemctl reload")
    return services.replicated


def _for_client(services: Services, client: Client, reply: object) -> object:
    """Mask the secrets in a reply if the client's API token may have been revoked."""
    tokens = services.tokens
    if client.token_digest and tokens is not None and tokens.may_be_revoked(tokens.verify(client.token_digest)):
        return _masked(reply)
    return reply


def _masked(value: object, name: str = "") -> object:
    if isinstance(value, Mapping):
        return {key: _masked(item, key) for key, item in value.items()}
    if isinstance(value, list):
        return [_masked(item) for item in value]
    return without_secrets(value) if name in ("text", "what") and isinstance(value, str) else value


def _show(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return _for_client(services, client, _replicated(services).show(given["version"]))


def _history(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return _for_client(services, client, _replicated(services).history())


def _validate(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _replicated(services).validate(given["text"], deferred_answer(client, ident))
    return LATER


def _propose(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _replicated(services).propose(
        given["text"],
        given["base_version"],
        given["rollback_after_s"],
        describe_caller(services, client),
        given["what"],
        deferred_answer(client, ident),
    )
    return LATER


def _rollback(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _replicated(services).roll_back(given["version"], describe_caller(services, client), deferred_answer(client, ident))
    return LATER


def _rotate_key(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _replicated(services).rotate_key(describe_caller(services, client), deferred_answer(client, ident))
    return LATER


def _renew_keys(services: Services, client: Client, ident: int, given: Arguments) -> object:
    without = given["without"].replace(",", " ").split()
    who = describe_caller(services, client)
    _replicated(services).renew_keys(without, given["forget_removed"], who, deferred_answer(client, ident))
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
    Request(
        "config_renew_keys",
        (Argument("without", text(WHAT_MAX, empty=True), False, ""), Argument("forget_removed", BOOLEAN, False, False)),
        _renew_keys,
        administrative=True,
    ),
)
