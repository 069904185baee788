"""Reads which users and groups may connect to the daemon.

The `uidgid` sections, including those in uidgid.d, grant full access. The section `readers` grants read-only access,
and `applications` adds process groups and elections to that.
"""
# These levels have their own sections, because corosync rejects unknown keys in uidgid.

from collections.abc import Callable, Mapping
from typing import Final

from totemd.config.document import Document, Table
from totemd.config.model import AccessSettings, Configuration, ConfigWarning, NamedAccount
from totemd.errors import ConfigError, printable
from totemd.ids import WEB_USER as WEB_USER

type ResolveId = Callable[[str], int]
"""A function from a user or group name to its id. It raises KeyError (LookupError) if there is none."""

ENTRIES_MAX = 1000


ALERTS_USER: Final = "totemd-alerts"
"""The user that runs the alert service."""


def read_access(
    document: Document, files: Mapping[str, str], resolve_user: ResolveId, resolve_group: ResolveId
) -> AccessSettings:
    """Return the ids of the users and groups that may connect to the daemon, without duplicates.

    `document` is the parsed corosync.conf, and `files` maps the files in uidgid.d to their contents. An invalid entry
    raises a ConfigError that names the file.
    """
    tables = list(document.uidgid)
    for name in sorted(files):
        tables += _tables_of(name, files[name])
    # A managed cluster's file is the same on all hosts, but their users differ, and a new host may have none yet.
    is_managed = "cluster_id" in document.table("totem").values
    uids: dict[int, None] = {}
    gids: dict[int, None] = {}
    named_accounts: list[NamedAccount] = []
    for position, table in enumerate(tables):
        is_replicated = is_managed and position < len(document.uidgid)
        for key, resolve, numbers in (("uid", resolve_user, uids), ("gid", resolve_group, gids)):
            text = table.text(key)
            if text is None:
                continue
            problem = ""
            try:
                numbers[_number(table, key, text, resolve)] = None
            except ConfigError as error:
                if not is_managed or text.isdecimal():
                    raise
                _warn_of_no_access(document, error)
                problem = str(error)
            if is_replicated and not text.isdecimal():
                named_accounts.append(NamedAccount(key, text, problem))
        if len(uids) + len(gids) > ENTRIES_MAX:
            raise table.error(
                "",
                f"more than {ENTRIES_MAX} users and groups in uidgid sections; list a group instead of its users",
            )
    # totemd's own service users always get read-only access, and need not be listed.
    own = {user: _existing(user, resolve_user) for user in (WEB_USER, ALERTS_USER)}
    services = [uid for uid in own.values() if uid is not None]
    return AccessSettings(
        uids=tuple(uids),
        gids=tuple(gids),
        reader_uids=tuple(dict.fromkeys([*_listed(document, "readers", "uid", resolve_user), *services])),
        reader_gids=_listed(document, "readers", "gid", resolve_group),
        alerts_uid=own[ALERTS_USER],
        application_uids=_listed(document, "applications", "uid", resolve_user),
        application_gids=_listed(document, "applications", "gid", resolve_group),
        application_groups=tuple((document.table("applications").octets("process_groups") or b"").split()),
        named_accounts=tuple(named_accounts),
    )


def new_unknown_accounts(old: AccessSettings, new: AccessSettings) -> list[str]:
    """Return an error message for each name that a change adds to `uidgid` and that this host lacks.

    Such a name is probably mistyped. One that was listed before must not prevent other changes.
    """
    listed = {(account.key, account.name) for account in old.named_accounts}
    added = [account for account in new.named_accounts if (account.key, account.name) not in listed]
    return [account.problem for account in added if account.problem]


def _existing(user: str, resolve: ResolveId) -> int | None:
    """Return the user's id, or None if this host has no such user."""
    try:
        return resolve(user)
    except LookupError, OSError, ValueError:
        return None


def _listed(document: Document, section: str, key: str, resolve: ResolveId) -> tuple[int, ...]:
    """Return the uids or gids that a section lists on one line."""
    # An unknown name is only a warning, because such accounts may be removed along with their software.
    table = document.table(section)
    numbers: dict[int, None] = {}
    for word in (table.text(key) or "").split():
        try:
            numbers[_number(table, key, word, resolve)] = None
        except ConfigError as error:
            _warn_of_no_access(document, error)
    return tuple(numbers)


def _warn_of_no_access(document: Document, error: ConfigError) -> None:
    text = f"this entry grants no access: {error.text}"
    document.warn(ConfigWarning(error.file, error.line, error.key, text, grants_no_access=True))


def access_warnings(configuration: Configuration) -> list[str]:
    """Return the warnings about listed users and groups that this host lacks."""
    missing = [warning for warning in configuration.warnings if warning.grants_no_access]
    return [printable(f"{warning.key}: {warning.text}. Then run `totemctl reload`") for warning in missing]


def _tables_of(name: str, text: str) -> list[Table]:
    document = Document(text, name)
    for table in document.all_tables:
        raise ConfigError("only uidgid sections are allowed in this file", file=name, line=table.line, key=table.path)
    return document.uidgid


def _number(table: Table, key: str, text: str, resolve: ResolveId) -> int:
    user_or_group = "user" if key == "uid" else "group"
    if text.isascii() and text.isdecimal() and len(text) <= 10:
        number = int(text)
        if number >= 2**32 - 1:
            raise table.error(key, f"{number} is too large; a {user_or_group} id must be below {2**32 - 1}")
        return number
    try:
        return resolve(text)
    except LookupError, OSError, ValueError:
        raise table.error(
            key, f'there is no {user_or_group} "{text}"; create it or give another name or a numeric id'
        ) from None
