"""The cluster's files: a small tree that is the same on every node, kept by copies that agree on each change.

Nothing here does IO or has a clock: `files.store` puts a disk, the daemon's process groups and programs around it.
"""
