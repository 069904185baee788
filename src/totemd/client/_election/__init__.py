"""Leader election: lets Python processes across the cluster choose one of themselves as the leader.

The algorithm is in `totemd.ownership.rules`.
"""
