"""The libqb front end, which serves corosync's own client libraries (protocol/, chapter "libqb sockets").

This package offers the same services as totemd's own socket (`totemd.ipc.native`). It does no IO:
`totemd.daemon.clients` manages the files, sockets, memory maps and semaphores.
"""
