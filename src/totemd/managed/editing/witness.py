"""Edits the text of a corosync.conf to add or remove the section `quorum.witness`."""

from typing import Final

from totemd.config.model import WitnessSettings
from totemd.config.witness import SECTION
from totemd.errors import OperatorError
from totemd.managed.editing.editor import INDENT, EditedText, leading

_REPLACED_OPTIONS: Final = ("two_node", "wait_for_all", "expected_votes")
"""The quorum options, such as two_node, that are removed from corosync.conf when a witness is added."""


def add_witness(text: str, witness: WitnessSettings) -> str:
    """Return the corosync.conf `text` with a `quorum.witness` section added. Raises OperatorError.

    Quorum options that cannot be combined with a witness, such as two_node, are removed.
    """
    file = EditedText(drop_witness(text))
    quorum = file.one("quorum")
    if quorum is None:
        raise OperatorError("the configuration has no quorum section; a witness requires provider: corosync_votequorum")
    indent = leading(file.lines[quorum.settings[0][2]]) if quorum.settings else INDENT
    for block in file.all("quorum"):
        for key, _, line in block.settings:
            if key in _REPLACED_OPTIONS:
                file.drop(line, line)
    settings = {
        "id": witness.ident.hex(),
        "address": witness.address,
        "port": witness.port,
        "fingerprint": witness.fingerprint.hex(),
    }
    lines = ["witness {", *(f"{indent}{key}: {value}" for key, value in settings.items()), "}"]
    file.lines[quorum.end : quorum.end] = [indent + line for line in lines]
    return file.checked()


def drop_witness(text: str) -> str:
    """Return the corosync.conf `text` without its section `quorum.witness`."""
    file = EditedText(text)
    for block in file.all(SECTION):
        file.drop(block.start, block.end)
    return file.checked()
