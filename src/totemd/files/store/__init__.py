"""The process that keeps a node's copy of the cluster's files: a disk, the daemon's groups, and programs around it."""
