"""Says what would happen if a node failed or were drained now. No IO.

Status, health, the drain and the console have no reckoning of their own: they read `prediction.forecast`.
"""
