"""totemd: a group membership daemon that forms a Totem ring, orders messages and answers quorum."""

from totemd import _moved

__version__ = "0.2.0"

_moved.install()
