"""The daemon's IO for a managed cluster, in which totemd replicates corosync.conf.

This package stores configuration and key files, admits joining nodes, and tests new links.
"""
