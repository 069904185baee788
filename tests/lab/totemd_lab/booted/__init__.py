"""Booted test hosts: systemd runs as PID 1 in its own namespaces, with totemd's units as installed.

The root file system is an in-memory overlay on the real host's, so all installed software (except pcs and sbd) is
available and the real host is not modified. systemd gets only the units it needs, not the real host's. The daemon's
interpreter and packages are under /lab, where an unprivileged user can read them. With
`Image.own_hardware`, the overlay's upper layer is a disk instead; see `hardware`.
Under tests/lab/on-debian13, the "real host" is Debian 13.
"""

from totemd_lab.booted.cluster import NETWORK, BootedCluster
from totemd_lab.booted.hosts import NAMES, others
from totemd_lab.booted.image import HOST_PYTHON, ROOT, WORK_TREE, Image
from totemd_lab.booted.node import BootedNode

__all__ = ["HOST_PYTHON", "NAMES", "NETWORK", "ROOT", "WORK_TREE", "BootedCluster", "BootedNode", "Image", "others"]
