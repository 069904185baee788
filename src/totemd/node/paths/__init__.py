"""Tests and observations of the network to other nodes, used to explain why a node is missing from the ring.

They serve diagnosis only. Membership never depends on them.
"""
