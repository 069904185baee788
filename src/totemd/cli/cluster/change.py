"""`totemctl cluster config edit|apply|rollback` and `rotate-key`: propose changes and report their progress."""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from totemd.admin.configuration import versions
from totemd.admin.configuration.proposals import Change, ChangeRefused
from totemd.admin.configuration.text import read_text
from totemd.admin.session import Session
from totemd.cli.cluster.config import NOT_QUORATE, REFUSED, print_refusal, print_restart_notice, shown
from totemd.client.config_records import ConfigurationVersion
from totemd.errors import TotemdError, printable_lines
from totemd.managed.text import difference
from totemd.presentation import outcomes
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import CommandError, ask_yes_no, connect, print_json, print_result
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
from totemd.presentation.terminal.interrupted import report_pending_change
from totemd.presentation.terminal.operations import local_session


def apply(arguments: Namespace) -> int:
    """Run `totemctl cluster config apply`."""
    with connect(arguments) as client:
        path = arguments.file or client.config_show().file
    given = read_text(path), arguments.message or f"{path} applied", arguments.rollback_after, arguments.dry_run
    return run_change(
        arguments,
        lambda session: versions.put_configuration(session, *given, force=arguments.force, file=path),
        lambda version: f"{path} is equivalent to version {version}: there is nothing to do.",
    )


def rollback(arguments: Namespace) -> int:
    """Run `totemctl cluster config rollback`."""
    return run_change(arguments, lambda session: versions.roll_back_configuration(session, arguments.version))


def rotate_key(arguments: Namespace) -> int:
    """Run `totemctl cluster rotate-key`."""
    given = arguments.node_keys, ",".join(arguments.without or ()), arguments.forget_removed, arguments.cluster_key_only
    return run_change(arguments, lambda session: versions.rotate_key(session, *given))


def renew_session(arguments: Namespace) -> int:
    """Run `totemctl node renew-session`: start a new encryption session after this VM was cloned or restored."""
    with connect(arguments) as client:
        client.renew_session()
    print_result(arguments, "This node started a new encryption session.", renewed=True, changed=True)
    return EXIT_OK


def edit(arguments: Namespace) -> int:
    """Run `totemctl cluster config edit`."""
    with connect(arguments) as client:
        now = client.config_show()
    if now.text is None:
        raise CommandError("the daemon did not return the text of the current configuration")
    directory = Path(tempfile.mkdtemp(prefix="totemctl-"))
    copy = directory / "corosync.conf"
    copy.write_text(now.text, encoding="utf-8")
    status = EXIT_ERROR
    path_reported = False
    try:
        status = _edit_and_change(arguments, copy, now)
    except TotemdError as error:
        if _is_unchanged(copy, now.text):
            raise
        path_reported = True
        raise CommandError(f"{error}; your edits are saved in {copy}") from None
    finally:
        # Keep the user's edits after any failure: a rejection, a lost connection, Ctrl-C and so on.
        if status == EXIT_OK or _is_unchanged(copy, now.text):
            shutil.rmtree(directory)
        elif not path_reported:
            print(f"totemctl: your edits are saved in {copy}", file=sys.stderr)
    return status


def _edit_and_change(arguments: Namespace, copy: Path, now: ConfigurationVersion) -> int:
    """Let the user edit `copy` until the nodes accept it, and apply it. Raise CommandError if the user gives up."""
    while True:
        _run_editor(copy)
        text = read_text(str(copy))
        if text == now.text:
            message = "You made no edits, so the configuration is unchanged."
            print_result(arguments, message, accepted=True, changed=False, version=now.version)
            return EXIT_OK
        with local_session(arguments) as checking:
            found = versions.validate_configuration(checking, text, file=str(copy))
        if found.valid:
            break
        print(f"totemctl: this would be refused: {printable_lines(found.problem)}", file=sys.stderr)
        if not ask_yes_no("Edit it again? [Y/n] ", default=True):
            raise CommandError("the configuration was not changed")
    # With --json, standard output is reserved for the result object.
    stream = sys.stderr if arguments.json else sys.stdout
    print(
        shown(difference(now.text or "", text, f"version {now.version}", "your edits")), end="", file=stream, flush=True
    )
    if not (arguments.yes or ask_yes_no("Apply these changes to the whole cluster? [y/N] ", default=False)):
        hint = "" if sys.stdin.isatty() else ": to confirm without a terminal, use --yes"
        raise CommandError(f"the configuration was not changed{hint}")

    def put(session: Session) -> Change:
        # These have been printed already.
        session.warnings += checking.warnings
        given = text, arguments.message or "edited", arguments.rollback_after
        return versions.put_configuration(session, *given, base=now.version, file=str(copy))

    return run_change(arguments, put)


def _is_unchanged(copy: Path, text: str) -> bool:
    with suppress(TotemdError):
        return read_text(str(copy)) == text
    return False


def _run_editor(copy: Path) -> None:
    editor = os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
    try:
        words = [*shlex.split(editor), str(copy)]
        ended = subprocess.run(words, check=False)
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot run the editor {editor!r}: {error}; set VISUAL or EDITOR") from None
    if ended.returncode != 0:
        raise CommandError(f"the editor {editor!r} exited with status {ended.returncode}; nothing was applied")


def run_change(
    arguments: Namespace, change: Callable[[Session], Change], needless: Callable[[int], str] = "Version {}.".format
) -> int:
    """Run a change of the configuration, print its progress and result, and return the exit status.

    `needless(version)` returns the message for a change that the current version makes unnecessary.
    """
    try:
        with report_pending_change(arguments), local_session(arguments) as session:
            if not arguments.json:
                session.on_progress = partial(print, flush=True)
            result = change(session)
    except ChangeRefused as refusal:
        return _print_refused(arguments, refusal, session.warnings)
    if arguments.json:
        print_json(_facts(result, session.warnings))
    elif result.dry_run:
        sys.stdout.write(shown(result.difference))
        print("Every node that is present would accept this configuration. Nothing was changed.")
    elif not result.changed:
        print(needless(result.version))
    elif result.confirmed:
        print(outcomes.CONFIRMED)
    if result.confirmed and not arguments.json:
        print_restart_notice(result)
    if isinstance(result, versions.Rotation) and not result.node_keys and not arguments.json:
        print("Only the cluster's key is new. Old disks and snapshots of the nodes are not shut out.")
    return EXIT_OK if result.confirmed else NOT_QUORATE


def _facts(result: Change, warnings: list[str]) -> dict[str, object]:
    """Return the JSON of a change. It has only the keys that apply."""
    facts = {**jsonable(result), "not_stored": result.reasons, "warnings": warnings}
    keys = ["accepted", "changed", "version", "key", "value", "previous"]
    if result.dry_run:
        keys += ["dry_run", "difference", "reasons", "after_restart", "warnings"]
    elif result.changed:
        keys += ["confirmed", "after_restart", "not_stored", "node_keys", "warnings"]
    elif warnings:
        keys += ["warnings"]
    return {key: facts[key] for key in keys if key in facts}


def _print_refused(arguments: Namespace, refusal: ChangeRefused, warnings: list[str]) -> int:
    outcome, lines = refusal.outcome, refusal.difference
    if arguments.json:
        facts = {"changed": None if outcome.undecided else False, "dry_run": lines is not None, "error": str(refusal)}
        print_json({**jsonable(outcome), **facts, "difference": lines or "", "warnings": warnings})
    elif lines is not None:
        sys.stdout.write(shown(lines))
        print_refusal("this would be refused", outcome)
    elif outcome.undecided:
        print_refusal(
            "the outcome of the configuration change is not known yet (see totemctl cluster config history)", outcome
        )
    else:
        print_refusal("refused; nothing was changed", outcome)
    return REFUSED if outcome.quorate or lines is not None else NOT_QUORATE
