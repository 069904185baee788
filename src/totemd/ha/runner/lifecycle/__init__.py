"""The parts of a workload: its record on the host, the watch over its file systems, and its stop."""
