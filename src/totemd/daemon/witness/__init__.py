"""The daemon's connection to the witness (a two-node cluster's tie-breaker), and requests to add or remove one."""
