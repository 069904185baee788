"""A simulated pair of hosts with a DRBD disk, for `totemctl simulate --faults drbd`."""
