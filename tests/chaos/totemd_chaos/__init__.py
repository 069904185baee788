"""Chaos tests: real daemons in network namespaces, seeded faults, and the simulator's checkers.

`schedule` generates the faults, and `ring` runs the daemons and injects them. `totemd_lab.judges` records what the
clients see. `checks` verifies the history, logs, memory use and exit statuses. `__main__` is the command.
"""
