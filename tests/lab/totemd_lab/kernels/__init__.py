"""Test hosts with a kernel of their own: Debian under QEMU's emulation, with a watchdog and block devices.

They need no KVM, and are about twenty times slower than this machine. So they have few scenarios, which run alone:
`make test-kernels`. A power cut loses a host's memory, but its disks have no volatile cache.
"""
