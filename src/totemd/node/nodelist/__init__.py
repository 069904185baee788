"""Decides which nodelist applies when the nodes' corosync.conf files differ, and reports the differences."""
