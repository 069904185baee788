"""Does what a runner does about differing disks in one poll: python drbd_differences.py RESOURCE [failed-verify]

Prints the ids of the warnings, and whether the runner would reconnect the disks.
"""

import json
import sys

from totemd.ha.storage.drbd.differences import DifferenceWatch
from totemd.ha.storage.drbd.ledger import Ledger
from totemd.ha.storage.drbd.resource import Resource

name, *events = sys.argv[1:]
watch = DifferenceWatch(name, Ledger(name))
watch.read()
watch.update(Resource(name).look(), 0.0, failed_verify="failed-verify" in events)
print(json.dumps([[warning.id for warning in watch.warnings(None)], watch.allows_reconnect]))
