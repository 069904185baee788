"""Backup, restore and recovery of a whole cluster (docs/disasters.md)."""
