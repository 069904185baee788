"""The libqb front end, which serves corosync's own client libraries.

It encodes the same services as the native socket (`totemd.ipc`). Files, sockets, memory maps and semaphores are left to
the shell (protocol/, chapter "libqb sockets").
"""
