"""What the scripts have in common. Importing this module makes `totemd_lab` importable."""

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests" / "lab"))


def parser_for(description: str | None, *, python: bool = False) -> argparse.ArgumentParser:
    """Return a parser that prints `description` as it is. With `python`, it has the option --python."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    if python:
        parser.add_argument("--python", default=sys.executable, help="the interpreter that runs totemd")
    return parser
