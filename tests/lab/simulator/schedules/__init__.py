"""Simulation schedules (timed lists of faults and workload): their format, random generation and minimization."""
