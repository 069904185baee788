"""The ring's sockets for each transport, and the host prober."""
