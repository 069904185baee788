"""`totemctl alerts`, and what totemd-alerts.service runs: programs are told what is wrong with the cluster.

    daemon --> following --> judging --> document --> programs

Everywhere in the cluster the same is watched, and one node of each part of it tells (`judging`).
"""
