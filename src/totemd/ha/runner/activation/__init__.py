"""The parts of a service's start and stop: its record on the host, its jobs, and the stop itself."""
