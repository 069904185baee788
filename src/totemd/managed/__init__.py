"""The logic of node identities, joining and corosync.conf edits, for clusters that replicate their configuration.

Such clusters are called managed. This package does no IO.
"""
