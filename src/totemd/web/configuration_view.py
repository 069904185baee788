"""The web UI's configuration page: the active configuration, local edits to corosync.conf, and earlier versions."""

from collections.abc import Sequence

import trio

from totemd.admin.configuration.text import read_text
from totemd.client.config_records import ConfigurationVersion, HistoryEntry
from totemd.client.errors import Refused
from totemd.client.records import Status
from totemd.diagnosis.names import names_of
from totemd.errors import ConfigError
from totemd.managed.text import difference
from totemd.presentation import render
from totemd.presentation.status import change_lines
from totemd.presentation.terminal.command import CommandError
from totemd.record import replace
from totemd.redaction import without_secrets
from totemd.web.callers import ANONYMOUS, Caller
from totemd.web.source import Source
from totemd.web.view import Query, ViewResult, message_page, number


async def configuration(source: Source, file: str, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
    """Build the web page that shows corosync.conf and its history.

    `file` is the fallback path, used if the daemon does not say where its corosync.conf is.
    """
    seen = await source.seen()
    status = seen.status
    wanted = number(query.get("version")) or None
    try:
        shown = await source.ask(lambda client: client.config_show(wanted))
        entries = await source.ask(lambda client: client.config_history())
    except Refused as refusal:
        if refusal.code == "not_supported":
            return await _unmanaged_view(status, file)
        return message_page(refusal.message, "/configuration")
    before = await _previous_version(source, shown, entries)
    edited = ""
    if wanted is None and shown.edited and shown.text is not None:
        text, _ = await trio.to_thread.run_sync(_text_of, shown.file)
        edited = difference(without_secrets(shown.text), text, f"version {shown.version}", shown.file)
    notes = change_lines(shown, quorate=status.quorate) if wanted is None else ()
    return "configuration.html", {
        "shown": replace(shown, what=without_secrets(shown.what)),
        "is_active": wanted in (None, shown.committed_version),
        "notes": [without_secrets(text) for _, text in notes],
        "text": None if shown.text is None else without_secrets(shown.text),
        "change": "" if before is None else _change(before, shown),
        "edited": edited,
        "entries": [replace(entry, what=without_secrets(entry.what)) for entry in reversed(entries)],
        "names": names_of(seen.nodes),
    }


async def _unmanaged_view(status: Status, file: str) -> ViewResult:
    """Build the configuration page for a manually configured cluster: just corosync.conf, with no version history."""
    file = status.configuration.file if status.configuration else file
    text, reason = await trio.to_thread.run_sync(_text_of, file)
    waiting = list(render.pending_restart_lines(status.configuration))
    return "file.html", {"file": file, "text": text, "reason": reason, "waiting": waiting}


async def _previous_version(
    source: Source, shown: ConfigurationVersion, entries: Sequence[HistoryEntry]
) -> ConfigurationVersion | None:
    """Return the version of corosync.conf on which `shown` is based; None if the older version is unavailable."""
    base = next((entry.base_version for entry in reversed(entries) if entry.version == shown.version), 0)
    try:
        return await source.ask(lambda client: client.config_show(base)) if base else None
    except Refused:
        return None


def _text_of(file: str) -> tuple[str, str]:
    """Read a configuration file. Return (its text with secrets redacted, ""), or ("", an error message)."""
    try:
        return without_secrets(read_text(file)), ""
    except (CommandError, ConfigError) as error:
        return "", str(error)


def _change(before: ConfigurationVersion, shown: ConfigurationVersion) -> str:
    if before.text is None or shown.text is None:
        return ""
    texts = without_secrets(before.text), without_secrets(shown.text)
    return difference(*texts, f"version {before.version}", f"version {shown.version}")
