"""The parts of a service's start and stop: its record on the host, its timers' stamps, and the stop itself."""
