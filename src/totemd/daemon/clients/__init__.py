"""Sockets and shared memory for local clients: the native socket and corosync's libraries (libqb)."""
