"""API operations that read, validate and change the replicated configuration."""

from typing import Annotated, Final

import trio
from msgspec import Meta

from totemd.admin.secrets import without_secrets
from totemd.admin.votes import quorum_warnings
from totemd.client.config_records import ChangeOutcome, ConfigurationVersion, HistoryEntry
from totemd.client.errors import Refused
from totemd.managed.change import TEXT_MAX_BYTES, WHAT_MAX
from totemd.managed.text import difference
from totemd.record import record, replace
from totemd.web.api.operation import Body, Call, Number, Operation, RequiredConditions
from totemd.web.http.conditions import Validator


class Proposal(Body):
    """The complete new text of corosync.conf, and a comment for the history."""

    text: Annotated[str, Meta(min_length=1, max_length=TEXT_MAX_BYTES)]
    comment: Annotated[str, Meta(max_length=WHAT_MAX)] = ""


@record
class Validation:
    """The result of validating a configuration on all members, and its unified diff against the active version."""

    valid: bool
    problem: str
    base_version: int
    diff: str
    after_restart: tuple[str, ...]
    warnings: tuple[str, ...] = ()


async def get_configuration(call: Call) -> ConfigurationVersion:
    """Get the active configuration.

    The ETag is its version. Passwords in the text are masked unless the role is admin.
    """
    return await _show(call, None)


async def get_configuration_version(call: Call, version: Number) -> ConfigurationVersion:
    """Get an earlier version of the configuration."""
    return await _show(call, version)


async def _show(call: Call, version: int | None) -> ConfigurationVersion:
    shown = await (await call.daemon()).config_show(version)
    call.set_etag(shown.version)
    if shown.text is None or call.caller.has_role("admin"):
        return shown
    return replace(shown, text=without_secrets(shown.text))


async def list_configuration_versions(call: Call) -> tuple[HistoryEntry, ...]:
    """List the configuration changes and their outcomes, oldest first."""
    return await (await call.daemon()).config_history()


async def validate_configuration(call: Call, body: Proposal) -> Validation:
    """Validate a configuration on all members without applying it."""
    daemon = await call.daemon()
    active = await _show(call, None)
    try:
        outcome = await daemon.config_validate(body.text)
    except Refused as refusal:
        if refusal.code != "invalid_param":
            raise
        outcome = ChangeOutcome(False, 0, (), refusal.message, False, True)
    labels = f"version {active.version}", "proposed"
    diff = await trio.to_thread.run_sync(difference, active.text or "", body.text, *labels, abandon_on_cancel=True)
    problem = "" if outcome.accepted else outcome.explained()
    texts = (await daemon.config_show()).text or "", body.text
    warnings = []
    if outcome.accepted:
        warnings = await trio.to_thread.run_sync(quorum_warnings, *texts, daemon.welcome.nodeid, abandon_on_cancel=True)
    return Validation(outcome.accepted, problem, active.version, diff, outcome.after_restart, tuple(warnings))


async def put_configuration(call: Call, body: Proposal, conditions: RequiredConditions) -> ChangeOutcome:
    """Apply a configuration on all nodes.

    If-Match is the version on which the new text is based, so that a concurrent change is never overwritten.
    """
    daemon = await call.daemon()
    base = (await daemon.config_show()).committed_version
    conditions.check(Validator(base))
    try:
        outcome = await daemon.config_propose(body.text, base_version=base, what=body.comment)
    except Refused as refusal:
        if refusal.code in ("failed_operation", "invalid_param"):
            current = (await daemon.config_show()).committed_version
            if current != base:
                text = (
                    f"the change is based on version {base}, but the current version is {current}: "
                    "fetch the configuration again and redo the change"
                )
                raise Refused("precondition_failed", text) from None
        raise
    call.set_etag(outcome.version)
    return _accepted(outcome)


async def roll_back_configuration(call: Call, version: Number) -> ChangeOutcome:
    """Apply the text of an earlier version as a new version."""
    return _accepted(await (await call.daemon()).config_rollback(version))


async def rotate_key(call: Call) -> ChangeOutcome:
    """Replace the cluster's encryption key."""
    return _accepted(await (await call.daemon()).config_rotate_key())


def _accepted(outcome: ChangeOutcome) -> ChangeOutcome:
    if outcome.accepted:
        return outcome
    raise Refused("open" if outcome.undecided else "rejected" if outcome.quorate else "no_quorum", outcome.explained())


OPERATIONS: Final = (
    Operation("GET", "/configuration", "viewer", get_configuration),
    Operation("PUT", "/configuration", "admin", put_configuration),
    Operation("POST", "/configuration/validate", "operator", validate_configuration),
    Operation("GET", "/configuration/versions", "viewer", list_configuration_versions),
    Operation("GET", "/configuration/versions/{version}", "viewer", get_configuration_version),
    Operation("POST", "/configuration/versions/{version}/rollback", "admin", roll_back_configuration),
    Operation("POST", "/rotate-key", "admin", rotate_key),
)
