"""The endpoints of the configuration and the backup that `derived` cannot make: with an ETag, or as a download."""

import re
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Annotated, BinaryIO, Final

from msgspec import Meta

from totemd.admin.configuration import versions
from totemd.admin.configuration.proposals import Change
from totemd.admin.disasters import backup
from totemd.client.config_records import ConfigurationVersion
from totemd.client.errors import Refused
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S, ROLLBACK_AFTER_MAX_S, TEXT_MAX_BYTES, WHAT_MAX
from totemd.record import record
from totemd.web.api import limits
from totemd.web.api.derived import by_hand, perform
from totemd.web.api.operation import AllowStale, Body, Call, Download, Number, Operation, RequiredConditions
from totemd.web.http.conditions import Validator

_backups: Final = threading.BoundedSemaphore(limits.BACKUPS_MAX)


class Proposal(Body):
    """The complete new text of corosync.conf, and a comment for the history."""

    text: Annotated[str, Meta(min_length=1, max_length=TEXT_MAX_BYTES)]
    comment: Annotated[str, Meta(max_length=WHAT_MAX)] = ""
    rollback_after_s: Annotated[float, Meta(ge=1, le=ROLLBACK_AFTER_MAX_S)] = ROLLBACK_AFTER_DEFAULT_S
    dry_run: bool = False
    force: bool = False


@record
class AppliedConfiguration(Change):
    """The result of applying a configuration, with the warnings about it."""

    warnings: tuple[str, ...] = ()


async def get_configuration(call: Call) -> ConfigurationVersion:
    """Get the active configuration.

    The ETag is its version. Secrets are masked unless the role is admin.
    """
    return await _show(call, None)


async def get_configuration_version(call: Call, version: Number) -> ConfigurationVersion:
    """Get an earlier version of the configuration."""
    return await _show(call, version)


async def _show(call: Call, version: int | None) -> ConfigurationVersion:
    shown, _ = await perform(call, versions.get_configuration, version)
    call.set_etag(shown.version)
    return shown


async def put_configuration(call: Call, body: Proposal, conditions: RequiredConditions) -> AppliedConfiguration:
    """Apply a configuration on all nodes. A masked secret keeps its value.

    If-Match is the version on which the new text is based, so that a concurrent change is never overwritten. With
    `If-Match: *`, the text's config_version says that, and an outdated one is accepted only with `force`.
    """
    call.caller.require_role(versions.put_configuration.declared.role)
    current = (await perform(call, versions.get_configuration))[0].committed_version
    conditions.check(Validator(current))
    given = body.text, body.comment, body.rollback_after_s, body.dry_run, body.force
    base = None if conditions.matches_any else current
    change, warnings = await perform(call, versions.put_configuration, *given, base=base)
    call.set_etag(change.version)
    return change.extended(AppliedConfiguration, warnings=tuple(warnings))


async def back_up_cluster(call: Call, allow_stale: AllowStale = False) -> Download:
    """Download a backup of the configuration, the shared files, the services and the API tokens.

    Keep it secret: it holds /private unencrypted. A backup that may lack recent writes needs `allow_stale`, so that a
    script does not replace a good backup with it.
    """
    call.caller.require_role(backup.back_up_cluster.declared.role)
    with backup_file(call) as file:
        saved, warnings = await perform(call, backup.back_up_cluster, lambda _: nullcontext(file), allow_stale)
    name = re.sub(r"[^\w.-]", "_", saved.manifest.cluster_name, flags=re.ASCII)
    call.set_filename(f"{name}-{time.strftime('%Y%m%d-%H%M%S')}.backup")
    call.set_warnings(warnings)
    return Download(file)


@contextmanager
def backup_file(call: Call) -> Iterator[BinaryIO]:
    """Yield a temporary file for a backup, which lasts until the response has been sent."""
    if not _backups.acquire(blocking=False):
        raise Refused("rate_limited", f"too many backups are in progress: the limit is {limits.BACKUPS_MAX}")
    call.resources.callback(_backups.release)
    try:
        yield call.resources.enter_context(_temporary_file())
    except OSError as error:
        raise Refused("unavailable", f"cannot write the backup to a temporary file: {error.strerror}") from None


@contextmanager
def _temporary_file() -> Iterator[BinaryIO]:
    file = tempfile.TemporaryFile()  # noqa: SIM115
    try:
        yield file
    finally:
        # On a full disk, closing fails again to write the buffer.
        with suppress(OSError):
            file.close()


OPERATIONS: Final = (
    by_hand(versions.get_configuration, get_configuration),
    by_hand(versions.put_configuration, put_configuration),
    Operation("GET", "/configuration/versions/{version}", "status", get_configuration_version),
    by_hand(backup.back_up_cluster, back_up_cluster, timeout_s=limits.BACKUP_S),
)
