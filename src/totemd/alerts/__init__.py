"""`totemctl alerts` and totemd-alerts.service, which run alert handlers when the cluster has a problem.

    daemon --> following --> judging --> document --> programs

Every node watches for the same problems, and one node per partition sends the alerts (see `judging`).
"""
