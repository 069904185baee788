"""totemd: a corosync-compatible cluster daemon that provides membership, totally ordered messages and quorum."""

from totemd import _moved

__version__ = "0.6.0"

_moved.install()
