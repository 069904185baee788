"""Finds the connections and the disks that DRBD uses on this host."""

import os
import re
from xml.etree import ElementTree

from totemd.errors import OperatorError
from totemd.ha.core.model.reports import Listener, Mirror
from totemd.ha.storage.drbd.resource import devices, run


def read_files() -> ElementTree.Element:
    """Return the configuration in DRBD's files, or raise OperatorError."""
    try:
        # Without --dry-run, this fails while a port has lost its address. The handlers still work then.
        return ElementTree.fromstring(run("drbdadm", "dump-xml", "all", "--dry-run"))
    except OperatorError as error:
        # The kernel calls each handler through drbdadm, which reads the files of all resources.
        raise OperatorError(f"DRBD cannot read its configuration, so a lost link freezes writes: {error}") from None
    except ElementTree.ParseError as error:
        raise OperatorError(f"cannot parse the output of `drbdadm dump-xml all`: {error}") from None


def find_mirror(name: str, files: ElementTree.Element) -> Mirror:
    """Describe a resource's connection, or raise OperatorError. The kernel has no addresses while it is StandAlone."""
    hosts = files.findall(f"resource[@name='{name}']/host")
    addresses = (address for host in hosts for address in host.findall("address"))
    try:
        ends = tuple(Listener(address.text or "", int(address.get("port", ""))) for address in addresses)
    except ValueError as error:
        raise OperatorError(f"cannot find the addresses of DRBD resource {name}: {error}") from None
    names = (host.get("name", "") for host in hosts)
    peers = [peer for peer in names if os.uname().nodename not in peer.split()]
    if len(peers) != 1:
        # With further sections, the peer is chosen on the command line.
        return Mirror(name)
    return Mirror(name, peers[0], ends)


def backing_disks() -> set[str]:
    """Return the real paths of the disks that DRBD has attached. Raises OperatorError."""
    if not devices():
        return set()
    paths = re.findall(r'(?m)^\s*disk\s+"(/[^"]+)";', run("drbdsetup", "show", "all"))
    return {os.path.realpath(path) for path in paths}
