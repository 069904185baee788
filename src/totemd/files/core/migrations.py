"""Recognizes the secrets that were stored before there was an attribute. store/migrations.py has all other old forms.

Such files are never converted: their content is replicated, and can return with any backup.
"""

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from typing import Final

from totemd.files.reserved import SECRET_LABEL

_LABEL: Final = SECRET_LABEL.rstrip()
_LABEL_AFTER_BOM: Final = BOM_UTF8 + _LABEL
_LABEL_UTF16_LE: Final = BOM_UTF16_LE + _LABEL.decode().encode("utf-16-le")
_LABEL_UTF16_BE: Final = BOM_UTF16_BE + _LABEL.decode().encode("utf-16-be")


def has_label(data: bytes) -> bool:
    """Return whether `data` begins with the line that marks a secret, however an editor has saved it."""
    return data.startswith((_LABEL, _LABEL_AFTER_BOM, _LABEL_UTF16_LE, _LABEL_UTF16_BE))
