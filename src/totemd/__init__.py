"""totemd: a corosync-compatible cluster daemon that provides membership, totally ordered messages and quorum."""

__version__ = "0.7.0.dev0"
