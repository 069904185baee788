"""Decides when to power off another node, and which fence devices to believe."""
