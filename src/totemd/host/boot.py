"""Reads what all processes of one boot know alike about the wall clock."""

import time

from totemd.elapsed import Boot
from totemd.host.clock import boot_time
from totemd.host.resources import read_boot_id


def read_boot() -> Boot:
    """Return this boot, dated by the clock as it stands now."""
    return Boot(read_boot_id(), time.time() - boot_time())
