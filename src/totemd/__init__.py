"""totemd: a corosync-compatible cluster daemon that provides membership, totally ordered messages and quorum."""

import sys

__version__ = "0.7.0.dev0"

if sys.version_info < (3, 15):
    from totemd.older_python import explain_failed_imports

    explain_failed_imports()
