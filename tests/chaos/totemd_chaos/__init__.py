"""Chaos tests: real daemons in network namespaces, seeded faults, and the simulator's checkers.

`schedule` generates the faults, and `ring` runs the daemons and injects them. `recorder` (`recorder_cpg.c` on corosync
nodes) records what one client sees, and `recordings` parses that into a history. `checks` verifies the history, logs,
memory use and exit statuses. `__main__` is the command. The package builds on the integration tests' lab.
"""
