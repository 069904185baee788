"""`totemctl alerts` and totemd-alerts.service, which run alert handlers when the cluster has a problem.

    daemon --> monitor --> policy --> JSON document --> handlers

Every node watches for the same problems, and one node per partition sends the alerts.
"""
