"""Reads what the runners of earlier releases have left on a host, or beside a guest's disks.

That includes files in /run, because a service in maintenance keeps running through any number of upgrades.
The imports are few, because `totemd-services kill` must start fast.
"""

from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_interface
from typing import Any


def footprint_in(stored: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return the fields of a service's recorded `Footprint`. Release 0.2 records only the definition's resources."""
    if "footprint" in stored:
        fields: Mapping[str, Any] = stored["footprint"]
        return fields
    ips = [str(ip_interface(text).ip) for text in stored["addresses"]]
    return {"name": name, "units": stored["units"], "ips": ips, "spared": stored["units"]}


def first_image(images: Sequence[str], is_in_command: Callable[[str], bool]) -> str:
    """Return the image of a drive's chain with which a guest was started. Release 0.3 records no drives."""
    return next(filter(is_in_command, images), images[0])


def disk_difference(saved: Sequence[str], opened: Sequence[str]) -> str:
    """Say how a new QEMU's disks differ from a state's, or return "". Release 0.3 saves only the writable disks."""
    if list(saved) == list(opened):
        return ""
    return f"it was saved with {', '.join(saved)}, but QEMU has opened {', '.join(opened)}"


def accelerator_in(cpu_features: Sequence[str], cpu_option: str) -> str:
    """Return the accelerator that a guest's recorded CPU implies, or "". Release 0.6 records none.

    Only KVM gives an x86 guest the features that are named after it, and only the option -cpu can hide them.
    """
    if any(name.startswith("kvm") for name in cpu_features):
        return "kvm"
    may_hide_kvm = "kvm" in cpu_option.partition(",")[2]
    return "tcg" if cpu_features and not may_hide_kvm else ""
