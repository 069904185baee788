"""`totemctl cluster config edit|apply|rollback` and `rotate-key`: propose changes and report their progress."""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from argparse import Namespace
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeAlias

import trio

from totemd.admin.configuration.text import read_text
from totemd.cli import running
from totemd.cli.cluster.config import NOT_QUORATE, REFUSED, new_warnings, print_refusal, print_restart_notice, shown
from totemd.client import Client, open_client
from totemd.client.config_records import ChangeOutcome, ChangeProgress, ConfigurationVersion
from totemd.client.errors import TotemdClientError
from totemd.config.parser import parse, value_of
from totemd.diagnosis.names import names_of
from totemd.errors import ConfigError, TotemdError, printable, printable_lines
from totemd.managed.text import difference, digest
from totemd.presentation.terminal.command import CommandError, ask_yes_no, connect, print_json, print_result
from totemd.presentation.terminal.command_line import EXIT_ERROR, EXIT_OK
from totemd.presentation.terminal.interrupted import report_pending_change

POLL_S: Final = 0.1
CONFIRM_EXTRA_S: Final = 10.0
"""The margin, in seconds, that totemctl adds to --rollback-after when it waits to see if a new corosync.conf works.

--rollback-after is how long the nodes may lack quorum after a change before they undo it.
"""

ROLLBACK_AFTER_S: Final = 30

Propose: TypeAlias = Callable[[Client], Awaitable[ChangeOutcome]]


def apply(arguments: Namespace) -> int:
    """Run `totemctl cluster config apply`."""
    with connect(arguments) as client:
        now = client.config_show()
        path = arguments.file or now.file
        text = read_text(path)
        base = _base_version(text, path, now, force=arguments.force)
        if digest(text) == digest(now.text or ""):
            return _nothing_to_do(
                arguments, f"{path} is equivalent to version {now.version}: there is nothing to do.", now.version
            )
        warnings = new_warnings(client, text, path)
        if arguments.dry_run:
            outcome = client.config_validate(text)
            return print_dry_run(arguments, now, path, text, outcome, warnings)
    what = arguments.message or f"{path} applied"
    return run_change(
        arguments, lambda client: propose_text(client, text, base, what, arguments.rollback_after), warnings
    )


def rollback(arguments: Namespace) -> int:
    """Run `totemctl cluster config rollback`."""
    return run_change(arguments, lambda client: client.config_rollback(arguments.version))


def rotate_key(arguments: Namespace) -> int:
    """Run `totemctl cluster rotate-key`."""
    return run_change(arguments, lambda client: client.config_rotate_key())


def renew_session(arguments: Namespace) -> int:
    """Run `totemctl cluster renew-session`: start a new encryption session after this VM was cloned or restored."""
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
    text = _edit_until_valid(copy, now, arguments)
    if text is None:
        return _nothing_to_do(arguments, "You made no edits, so the configuration is unchanged.", now.version)
    what = arguments.message or "edited"
    return run_change(arguments, lambda client: propose_text(client, text, now.version, what, arguments.rollback_after))


def _is_unchanged(copy: Path, text: str) -> bool:
    with suppress(TotemdError):
        return read_text(str(copy)) == text
    return False


async def propose_text(client: Client, text: str, base: int, what: str, rollback_after_s: float) -> ChangeOutcome:
    """Propose `text` as the cluster's next corosync.conf, and return the outcome.

    - `base`: the config_version that was edited. The proposal fails if the cluster has a newer one.
    - `what`: a description of the change, for the configuration history.
    - `rollback_after_s`: how long the nodes wait for quorum with the new version before they try to roll back.
    """
    seconds = max(1, round(rollback_after_s))
    return await client.config_propose(text, base_version=base, what=what, rollback_after_s=seconds)


def _base_version(text: str, path: str, now: ConfigurationVersion, *, force: bool) -> int:
    """Return the config_version on which to base a change to corosync.conf: the last committed version.

    Raise CommandError if the proposed `text` has an invalid or older config_version. With `force`, an older one is
    accepted.
    """
    number = value_of(parse(text, path), "totem", "config_version")
    try:
        version = now.committed_version if number is None else int(number)
    except ValueError:
        raise CommandError(f"{path}: invalid config_version {number!r}: expected a number") from None
    # A higher version is accepted, because users may raise config_version by hand.
    if version >= now.committed_version or force:
        return now.committed_version
    raise CommandError(
        f"{path} is based on configuration version {version} but the current version is {now.committed_version}, so "
        "applying it would undo later changes. See the differences with `totemctl cluster config diff`. Then redo "
        "your change with `totemctl cluster config edit`, or apply the file anyway with --force"
    )


def _nothing_to_do(arguments: Namespace, message: str, version: int) -> int:
    if arguments.json:
        print_json({"accepted": True, "changed": False, "version": version})
    else:
        print(message)
    return 0


def print_dry_run(
    arguments: Namespace, now: ConfigurationVersion, path: str, text: str, outcome: ChangeOutcome, warnings: list[str]
) -> int:
    """Print the diff of a proposed configuration and whether the nodes would accept it. Return the exit status."""
    lines = difference(now.text or "", text, f"version {now.version}", path)
    if arguments.json:
        facts = {"accepted": outcome.accepted, "dry_run": True, "difference": lines, "reasons": outcome.reasons}
        print_json({**facts, "changed": False, "warnings": warnings})
    else:
        sys.stdout.write(shown(lines))
        if outcome.accepted:
            print("Every node that is present would accept this configuration. Nothing was changed.")
            print_restart_notice(outcome)
        else:
            print_refusal("this would be refused", outcome)
    return 0 if outcome.accepted else REFUSED


# Interactive editing


def _edit_until_valid(copy: Path, now: ConfigurationVersion, arguments: Namespace) -> str | None:
    """Open a temporary copy of corosync.conf in the user's editor, and return the edited text, or None if unchanged.

    If the nodes reject the text, the user can edit it again. Raise CommandError if the user gives up or does not
    confirm the change.
    """
    assert now.text is not None
    while True:
        _run_editor(copy)
        text = read_text(str(copy))
        if text == now.text:
            return None
        problem = _problem(text, copy, arguments)
        if problem is None:
            # With --json, standard output is reserved for the result object.
            stream = sys.stderr if arguments.json else sys.stdout
            stream.write(shown(difference(now.text, text, f"version {now.version}", "your edits")))
            stream.flush()
            with connect(arguments) as client:
                new_warnings(client, text, str(copy))
            if arguments.yes or ask_yes_no("Apply these changes to the whole cluster? [y/N] ", default=False):
                return text
            if sys.stdin.isatty():
                raise CommandError("the configuration was not changed")
            raise CommandError("the configuration was not changed: to confirm without a terminal, use --yes")
        print(f"totemctl: {printable_lines(problem)}", file=sys.stderr)
        if not ask_yes_no("Edit it again? [Y/n] ", default=True):
            raise CommandError("the configuration was not changed")


def _problem(text: str, copy: Path, arguments: Namespace) -> str | None:
    try:
        parse(text, str(copy))
    except ConfigError as error:
        return str(error)
    with connect(arguments) as client:
        outcome = client.config_validate(text)
    return None if outcome.accepted else f"this would be refused: {outcome.explained()}"


def _run_editor(copy: Path) -> None:
    editor = os.environ.get("VISUAL") or os.environ.get("EDITOR") or "vi"
    try:
        words = [*shlex.split(editor), str(copy)]
        ended = subprocess.run(words, check=False)
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot run the editor {editor!r}: {error}; set VISUAL or EDITOR") from None
    if ended.returncode != 0:
        raise CommandError(f"the editor {editor!r} exited with status {ended.returncode}; nothing was applied")


# Progress of a change


def run_change(arguments: Namespace, propose: Propose, warnings: Sequence[str] = (), **facts: object) -> int:
    """Propose a configuration change to the cluster, print its progress, and return the exit status.

    If the change is accepted, `warnings` and any extra keyword arguments are included in the --json output.
    """
    with report_pending_change(arguments):
        return running.run(_Change(arguments, propose, {**facts, "warnings": warnings}).run)


class _Change:
    """One run of a command that proposes a configuration change and prints its progress and outcome."""

    def __init__(self, arguments: Namespace, propose: Propose, facts: dict[str, object]) -> None:
        self._arguments = arguments
        self._facts = facts
        self._propose = propose
        self._names: dict[int, str] = {}
        self._last_line = ""

    async def run(self) -> int:
        async with open_client(self._arguments.socket, name="totemctl") as client:
            self._names = names_of(await client.nodes())
            outcome = await self._propose_with_progress(client)
            if not outcome.accepted:
                return self._print_refusal(outcome)
            self._print(f"Configuration version {outcome.version} is active on all members.")
            for reason in outcome.reasons:
                name = printable(reason.name or f"node {reason.nodeid}")
                self._print(
                    f"{name} cannot store this version of the configuration: {printable(reason.reason)}. "
                    "Until that is fixed, the node cannot vote on configuration changes."
                )
            confirmed = await self._wait_for_confirmation(client, outcome.version)
        if self._arguments.json:
            facts = {"accepted": True, "changed": True, "version": outcome.version, "confirmed": confirmed}
            waiting = {"after_restart": outcome.after_restart, "not_stored": outcome.reasons}
            print_json({**facts, **waiting, **self._facts})
        elif confirmed:
            print("Confirmed: the cluster has quorum with the new configuration.")
            print_restart_notice(outcome)
        else:
            print(
                "totemctl: the cluster has not reached quorum with the new configuration yet, not counting any "
                "witness's vote. The nodes may roll back automatically; otherwise the new configuration stays "
                "active. To see which version is active: totemctl cluster config history",
                file=sys.stderr,
            )
        return 0 if confirmed else NOT_QUORATE

    async def _propose_with_progress(self, client: Client) -> ChangeOutcome:
        failure: TotemdClientError | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow, client)
            try:
                outcome = await self._propose(client)
            except TotemdClientError as error:
                # Raised outside the nursery, so that it is not wrapped in an exception group.
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        return outcome

    async def _follow(self, client: Client) -> None:
        while True:
            try:
                found = await client.config_show()
            except TotemdClientError:
                return
            if found.pending is not None:
                self._print_progress(found.pending)
            await trio.sleep(POLL_S)

    async def _wait_for_confirmation(self, client: Client, version: int) -> bool:
        """Wait for the cluster to reach quorum with a new `version` of corosync.conf, and return True when it has.

        Return False if the version is rolled back automatically, or if the wait times out.
        """
        with trio.move_on_after(getattr(self._arguments, "rollback_after", ROLLBACK_AFTER_S) + CONFIRM_EXTRA_S):
            while True:
                found = await client.config_show()
                if found.version > version:
                    # An automatic rollback is committed as a newer version, possibly between two polls.
                    history = await client.config_history() if found.kind == "rollback" else ()
                    return version not in [
                        each.version for each in history if each.outcome in ("reverted", "rolled-back")
                    ]
                if found.version == version and found.confirmed:
                    return True
                if found.version < version:
                    return False
                await trio.sleep(POLL_S)
        return False

    def _print_progress(self, progress: ChangeProgress) -> None:
        words = [f"version {progress.version}"]
        for verb, nodes in (("prepared by", progress.prepared), ("waiting for", progress.waiting)):
            if nodes:
                words.append(f"{verb} {', '.join(self._names.get(nodeid, str(nodeid)) for nodeid in nodes)}")
        if progress.withdrawn:
            words.append("being withdrawn")
        line = printable(", ".join(words))
        if line != self._last_line:
            self._last_line = line
            self._print(f"{line[0].upper()}{line[1:]}.")

    def _print_refusal(self, outcome: ChangeOutcome) -> int:
        status = REFUSED if outcome.quorate else NOT_QUORATE
        if self._arguments.json:
            changed = None if outcome.undecided else False
            print_json({"accepted": False, "changed": changed, "undecided": outcome.undecided, **_reasons(outcome)})
        elif outcome.undecided:
            print_refusal(
                "the outcome of the configuration change is not known yet (see totemctl cluster config history)",
                outcome,
            )
        else:
            print_refusal("refused; nothing was changed", outcome)
        return status

    def _print(self, text: str) -> None:
        if not self._arguments.json:
            print(text, flush=True)


def _reasons(outcome: ChangeOutcome) -> dict[str, object]:
    return {"why": outcome.why, "reasons": outcome.reasons, "quorate": outcome.quorate}
