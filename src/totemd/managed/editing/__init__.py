"""Edits to the text of corosync.conf that preserve its comments, order and formatting."""
