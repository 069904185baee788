"""The daemon's side of the protocols that local clients speak. This package does no IO.

`native` implements totemd's own socket protocol. `libqb` implements the protocol of corosync's C libraries.
"""
