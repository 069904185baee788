"""The read-only commands `totemctl cluster config show|diff|validate|history`, and `totemctl cluster keygen`."""

import errno
import os
import sys
from argparse import Namespace
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from totemd.admin.configuration import versions
from totemd.admin.configuration.proposals import Change
from totemd.admin.configuration.text import read_text
from totemd.client.config_records import ChangeOutcome, ConfigurationVersion, HistoryEntry
from totemd.diagnosis.names import author, names_of, with_names
from totemd.errors import printable, printable_lines
from totemd.host.core_files import disable_core_dumps
from totemd.host.state import sync_directory
from totemd.presentation import outcomes
from totemd.presentation.render import jsonable
from totemd.presentation.table import Table
from totemd.presentation.terminal.command import CommandError, print_json, print_result
from totemd.presentation.terminal.operations import local_session
from totemd.presentation.times import moment

SAME: Final = 0
DIFFERENT: Final = 1
REFUSED: Final = 1
NOT_QUORATE: Final = 2

_HISTORY: Final = Table({"Version": ">7", "When": "<19", "Kind": "<10", "Outcome": "<11", "What": ""}, "  ")

KEY_SIZE: Final = 256
"""The size of a new key file in bytes. As with corosync-keygen, the file holds only random data."""


def show(arguments: Namespace) -> int:
    """Run `totemctl cluster config show`."""
    with local_session(arguments) as session:
        found = versions.get_configuration(session, arguments.version)
    if found.text is None:
        raise CommandError(f"the text of configuration version {found.version} is no longer kept")
    if arguments.json:
        print_json(found)
    else:
        # Redirected output is used as a configuration file, so it must be exact.
        sys.stdout.write(printable_lines(found.text) if sys.stdout.isatty() else found.text)
        if arguments.version is None and found.edited:
            problem = printable(f"{found.file} {found.problem}")
            print(f"totemctl: note: {problem} (config diff shows any manual edits)", file=sys.stderr)
    return 0


def diff(arguments: Namespace) -> int:
    """Run `totemctl cluster config diff`."""
    with local_session(arguments) as session:
        path = arguments.file or session.daemon.config_show().file
        found = versions.compare_configuration(session, read_text(path), arguments.version, path)
    if arguments.json:
        print_json({"file": path, **jsonable(found)})
    elif found.difference:
        sys.stdout.write(shown(found.difference) + ("" if found.different else "The two are equivalent.\n"))
    else:
        print(f"{path} is identical to configuration version {found.version}.")
    return DIFFERENT if found.different else SAME


def validate(arguments: Namespace) -> int:
    """Run `totemctl cluster config validate`."""
    with local_session(arguments) as session:
        path = arguments.file or session.daemon.config_show().file
        found = versions.validate_configuration(session, read_text(path), file=path)
    if (outcome := found.outcome) is None:
        raise CommandError(found.problem)
    if arguments.json:
        facts = {"file": path, "valid": outcome.accepted, "reasons": outcome.reasons, "why": outcome.why}
        print_json({**facts, "after_restart": outcome.after_restart, "warnings": session.warnings})
    elif outcome.accepted:
        print(f"{path} is valid: every node that is present accepts it. Nothing was changed.")
        print_restart_notice(outcome)
    else:
        print_refusal(f"{path} would be refused", outcome)
    return 0 if outcome.accepted else REFUSED if outcome.quorate else NOT_QUORATE


def history(arguments: Namespace) -> int:
    """Run `totemctl cluster config history`."""
    with local_session(arguments) as session:
        entries, now = versions.list_configuration_versions(session), versions.get_configuration(session)
        names = {} if arguments.json else names_of(session.daemon.nodes())
    if arguments.limit:
        entries = entries[-arguments.limit :]
    if arguments.json:
        print_json({"version": now.version, "entries": entries})
    else:
        sys.stdout.write(history_text(entries, now, names))
    return 0


def history_text(
    entries: tuple[HistoryEntry, ...], now: ConfigurationVersion, names: Mapping[int, str] | None = None
) -> str:
    """Format the configuration history as one line per change, oldest first, with the reasons for any rejection."""
    lines = [_HISTORY.header()]
    for entry in entries:
        when = moment(entry.when) if entry.when else ""
        mark = "*" if entry.version == now.version and entry.outcome == "committed" else " "
        what = printable(entry.what) + (f" ({with_names(author(entry.who), names or {})})" if entry.who else "")
        lines.append(_HISTORY.row(f"{mark}{entry.version:>6}", when, entry.kind, entry.outcome, what))
        lines += [f"{'':>9}{printable(entry.why)}"] if entry.why else []
        lines += [f"{'':>9}{printable(r.name or f'node {r.nodeid}')}: {printable(r.reason)}" for r in entry.reasons]
    lines.append("* current" if now.confirmed else "* current, not confirmed yet")
    return "\n".join(lines) + "\n"


def keygen(arguments: Namespace) -> int:
    """Run `totemctl cluster keygen`."""
    disable_core_dumps()
    file = Path(arguments.file)
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            _write_key(file, descriptor)
        except OSError:
            # A partial key is useless, and the file would block the next attempt.
            file.unlink(missing_ok=True)
            raise
        finally:
            os.close(descriptor)
    except FileExistsError:
        raise CommandError(
            f"{file} already exists and was not overwritten, because nodes that use it would lose access to the ring. "
            "Move it away first, or choose another file"
        ) from None
    except OSError as error:
        raise CommandError(f"cannot write {file}: {error.strerror}") from None
    text = f"Wrote a new {KEY_SIZE}-byte key to {file}. Copy it to all nodes of the ring, readable only by root."
    print_result(arguments, text, file=str(file), size=KEY_SIZE)
    return 0


def _write_key(file: Path, descriptor: int) -> None:
    """Write a new random cluster key (authkey) to `file`, which is open as `descriptor`, and flush it to disk.

    Raise OSError unless the whole key was written.
    """
    if os.write(descriptor, os.urandom(KEY_SIZE)) != KEY_SIZE:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    os.fsync(descriptor)
    sync_directory(file.parent)


def shown(lines: str) -> str:
    """Make untrusted text safe for a terminal by escaping control characters."""
    return "".join(f"{printable(line.replace(chr(9), '    '))}\n" for line in lines.splitlines())


def print_restart_notice(outcome: ChangeOutcome | Change) -> None:
    """Print the settings that take effect only after a restart."""
    if outcome.after_restart:
        print(outcomes.restart_notice(outcome.after_restart))


def print_refusal(what: str, outcome: ChangeOutcome) -> None:
    """Print on standard error why a change was rejected, with one line per node."""
    print(f"totemctl: {what}" + (f": {printable(outcome.why)}" if outcome.why else ":"), file=sys.stderr)
    for reason in outcome.reasons:
        name = printable(reason.name or f"node {reason.nodeid}")
        print(f"  {name}: {printable(reason.reason)}", file=sys.stderr)
