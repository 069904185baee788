"""The `totemctl cluster` subcommands, which create and change a managed cluster.

In a managed cluster, totemd itself replicates corosync.conf to all nodes.
"""
