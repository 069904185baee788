"""`totemctl cluster config get|set|unset`: read or change one key of the replicated configuration."""

import sys
from argparse import Namespace
from contextlib import suppress
from typing import Final

from totemd.cli.cluster.change import print_dry_run, propose_text, run_change
from totemd.cli.cluster.config import new_warnings
from totemd.client import Client
from totemd.client.config_records import ChangeOutcome
from totemd.client.errors import Refused
from totemd.config.directives import SCHEMA
from totemd.errors import printable
from totemd.managed.editing.settings import (
    SettingKey,
    parse_key,
    read_setting,
    unknown_key_message,
    with_setting,
    without_setting,
)
from totemd.presentation.terminal.command import CommandError, NoQuorumError, connect, print_json, print_result
from totemd.presentation.terminal.command_line import EXIT_OK

EXIT_NOT_SET: Final = 3

ATTEMPTS_MAX: Final = 100
"""The maximum number of times that a change is proposed. Each retry means that another change was committed."""


class _Superseded(CommandError):
    """A proposal failed because another change was committed after the configuration was read."""


def get(arguments: Namespace) -> int:
    """Run `totemctl cluster config get`."""
    key = parse_key(arguments.key)
    with connect(arguments) as client:
        now = client.config_show()
    value = read_setting(now.text or "", key)
    if value is None and (message := unknown_key_message(key)):
        raise CommandError(message)
    directive = SCHEMA.find(key.section, key.name)
    default = None if directive is None else directive.default
    if arguments.json:
        print_json({"key": str(key), "value": value, "default": default, "version": now.version})
    elif value is None:
        print(f"totemctl: {key} is not set" + (f" (default: {default})" if default else ""), file=sys.stderr)
    else:
        print(printable(value) if sys.stdout.isatty() else value)
    return EXIT_NOT_SET if value is None else EXIT_OK


def change(arguments: Namespace) -> int:
    """Run `totemctl cluster config set`, or `unset` if `arguments.value` is None."""
    key = parse_key(arguments.key)
    for _ in range(ATTEMPTS_MAX):
        with suppress(_Superseded):
            return _attempt(arguments, key, arguments.value)
    raise CommandError(
        f"{key} was not changed, because {ATTEMPTS_MAX} attempts in a row conflicted with other configuration "
        "changes; try again"
    )


def _attempt(arguments: Namespace, key: SettingKey, value: str | None) -> int:
    """Try once to set `key` in the cluster's configuration, or to remove the key if `value` is None.

    Return the command's exit status. Raise _Superseded if someone else changed the configuration in the meantime.
    """
    with connect(arguments) as client:
        now = client.config_show()
        before = now.text or ""
        text = without_setting(before, key) if value is None else with_setting(before, key, value)
        facts = {"key": str(key), "value": value, "previous": read_setting(before, key)}
        if text == before:
            if not client.status().quorate:
                raise NoQuorumError(
                    f"cannot confirm the value of {key}: this node has no quorum, so its configuration may be outdated"
                )
            if message := unknown_key_message(key):
                print(f"totemctl: warning: {message}", file=sys.stderr)
            result = f"{key} is {'not set' if value is None else f'already {value}'}. Nothing was changed."
            print_result(arguments, result, accepted=True, changed=False, version=now.version, **facts)
            return EXIT_OK
        warnings = new_warnings(client, text, now.file)
        if arguments.dry_run:
            return print_dry_run(arguments, now, "proposed", text, client.config_validate(text), warnings)
    what = arguments.message or (f"{key} unset" if value is None else f"{key} set to {value}")

    async def propose(client: Client) -> ChangeOutcome:
        try:
            outcome = await propose_text(client, text, now.version, what, arguments.rollback_after)
        except Refused:
            await _check_not_superseded(client, now.version)
            raise
        if not outcome.accepted and not outcome.undecided:
            await _check_not_superseded(client, now.version)
        return outcome

    return run_change(arguments, propose, warnings, **facts)


async def _check_not_superseded(client: Client, version: int) -> None:
    if (await client.config_show()).version != version:
        raise _Superseded(f"configuration version {version} was superseded")
