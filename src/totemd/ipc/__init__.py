"""The server side of the local client protocols, without IO: `native` for totemd's socket, `libqb` for corosync's."""
