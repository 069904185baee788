"""Logic for managed clusters, in which totemd itself distributes corosync.conf to all nodes.

It covers node identities, joining a cluster and editing the file. This package does no IO.
"""
