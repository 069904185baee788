"""The operations on one setting of the configuration, such as the failure timeout `totem.silence`."""

from typing import Annotated, Final

from totemd.admin.configuration import proposals
from totemd.admin.configuration.proposals import Change, Comment, RollbackAfter, as_invalid
from totemd.admin.configuration.versions import RISK, visible
from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Field, operation
from totemd.admin.secrets import with_secrets
from totemd.admin.session import Session
from totemd.config.directives import SCHEMA
from totemd.config.parser import PATH_SIZE_MAX
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S
from totemd.managed.editing.settings import (
    as_written,
    parse_key,
    read_setting,
    unknown_key_message,
    with_setting,
    without_setting,
)
from totemd.record import record
from totemd.redaction import without_secrets

ATTEMPTS_MAX: Final = 100
"""The maximum number of times that a change is proposed. Each retry means that another change was committed."""

Key = Annotated[str, Field("Setting, such as totem.silence", 1, PATH_SIZE_MAX)]


@record
class Setting:
    """A setting as it is written in the configuration. `value` is null if it is not set."""

    key: str
    value: str | None
    default: str | None
    version: int


@record
class SettingChange(Change):
    """The result of changing one setting. `value` and `previous` are null for a setting that is not set."""

    key: str = ""
    value: str | None = None
    previous: str | None = None


@operation(
    Declaration("Show a setting", "cluster config get KEY", route="GET /configuration/settings/{key}", right="status")
)
def get_setting(session: Session, key: Key) -> Setting:
    """Get the value and the default of one setting. A secret is masked unless the role is admin."""
    with as_invalid():
        parsed, now = parse_key(key), session.daemon.config_show()
        value = read_setting(now.text or "", parsed)
    if value is None and (message := unknown_key_message(parsed)):
        raise CommandError(message, "not_exist")
    value = value and visible(session, f"{parsed.name}: {value}").partition(": ")[2]
    directive = SCHEMA.find(parsed.section, parsed.name)
    default = None if directive is None else directive.default
    return Setting(key, value, default, now.version)


@operation(
    Declaration(
        "Change a setting",
        "cluster config set KEY VALUE",
        RISK,
        route="PUT /configuration/settings/{key}",
        audit="requested a change of the setting {key}",
        right="config_propose",
    )
)
def set_setting(
    session: Session,
    key: Key,
    value: str | int,
    comment: Comment = "",
    rollback_after_s: RollbackAfter = ROLLBACK_AFTER_DEFAULT_S,
    dry_run: bool = False,
) -> SettingChange:
    """Change one setting on all nodes. Concurrent changes of other settings are kept."""
    return _change(session, key, str(value), comment, rollback_after_s, dry_run)


@operation(
    Declaration(
        "Reset a setting",
        "cluster config unset KEY",
        RISK,
        route="DELETE /configuration/settings/{key}",
        audit="requested a reset of the setting {key}",
        right="config_propose",
    )
)
def unset_setting(
    session: Session,
    key: Key,
    comment: Comment = "",
    rollback_after_s: RollbackAfter = ROLLBACK_AFTER_DEFAULT_S,
    dry_run: bool = False,
) -> SettingChange:
    """Remove one setting on all nodes, so that its default applies."""
    return _change(session, key, None, comment, rollback_after_s, dry_run)


def _change(
    session: Session, name: str, value: str | None, comment: str, rollback_after_s: float, dry_run: bool
) -> SettingChange:
    # Every reader sees the history.
    comment = comment or (f"{name} unset" if value is None else without_secrets(f"{name} set to {value}"))
    for _ in range(ATTEMPTS_MAX):
        with as_invalid():
            key, now = parse_key(name), session.daemon.config_show()
            before, value = now.text or "", value and as_written(f"{key.section}.{key.name}", value)
            text = without_setting(before, key) if value is None else with_setting(before, key, value)
            text = with_secrets(text, before, now.file)
        proposals.warn_about(session, now, text)
        if text == before:
            change = proposals.unchanged(session, now, f"the value of {key}")
            if message := unknown_key_message(key):
                session.warn(message)
        elif dry_run:
            change = proposals.preview(session, now, text)
        else:
            try:
                change = proposals.propose_text(session, text, now.version, comment, rollback_after_s)
            except CommandError as error:
                if error.code == "precondition_failed" and session.daemon.config_show().version != now.version:
                    continue
                raise
        return change.extended(SettingChange, key=name, value=value, previous=read_setting(before, key))
    raise CommandError(
        f"{name} was not changed, because {ATTEMPTS_MAX} attempts in a row conflicted with other configuration "
        "changes; try again",
        "busy",
    )
