"""Remote access to the web UI: listening sockets, certificates, and sessions that are valid on all nodes."""
