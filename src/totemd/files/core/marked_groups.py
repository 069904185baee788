"""The form in which the attribute "secret" travels: as a suffix of the group, which no real group has ([FIL-39]).

Steps, state transfers and the checksum have this form, because the stores of release 0.6 know no other. Entries have
the plain group and the field `secret`.
"""

from typing import Final

MARK: Final = ":secret"


def marked_group(group: str, secret: bool) -> str:
    """Return a plain group, with the mark if `secret`."""
    return group + MARK if secret else group


def is_marked(group: str) -> bool:
    """Return whether a group has the mark."""
    return group.endswith(MARK)


def plain_group(group: str) -> str:
    """Return a group without its mark."""
    return group.removesuffix(MARK)
