"""The libqb front end, which serves corosync's own client libraries.

It offers the same services as totemd's own socket (`totemd.ipc.native`). Files, sockets, memory maps and semaphores are
left to `totemd.daemon.clients` (protocol/, chapter "libqb sockets").
"""
