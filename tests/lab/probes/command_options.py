"""Print a program's command-line syntax as JSON: python command_options.py PROGRAM WORDS...

The program is run with these arguments, and stopped once it has built its argparse parser.
"""

import argparse
import json
import runpy
import sys
from typing import Any, Final, NoReturn

MANY: Final = 1_000_000


def understood(parser: argparse.ArgumentParser) -> dict[str, Any]:
    """Describe a parser's options, required options, argument count and, recursively, subcommands."""
    options, demands, commands, least, most = {}, [], {}, 0, 0
    for action in parser._actions:
        takes = counted(action)
        if isinstance(action, argparse._SubParsersAction):
            commands = {name: understood(command) for name, command in action.choices.items()}
        elif action.option_strings:
            choices = None if action.choices is None else list(action.choices)
            facts = {"takes": takes, "choices": choices, "default": repr(action.default)}
            options.update(dict.fromkeys(action.option_strings, facts))
            demands += [action.option_strings[0]] if action.required else []
        else:
            least, most = least + takes[0], most + takes[1]
    return {"options": options, "demands": demands, "arguments": [least, most], "commands": commands}


def counted(action: argparse.Action) -> tuple[int, int]:
    """Return the minimum and maximum number of arguments that an action takes."""
    if action.nargs is None:
        return 1, 1
    if isinstance(action.nargs, int):
        return action.nargs, action.nargs
    return int(action.nargs == "+"), 1 if action.nargs == "?" else MANY


def tell(parser: argparse.ArgumentParser, *_: object) -> NoReturn:
    """Replacement for `parse_args`."""
    print(json.dumps(understood(parser)))
    sys.exit(0)


if __name__ == "__main__":
    argparse.ArgumentParser.parse_args = tell  # type: ignore[assignment,method-assign]
    sys.argv = sys.argv[1:]
    runpy.run_path(sys.argv[0], run_name="__main__")
