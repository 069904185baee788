"""A simulated pair of hosts with a DRBD disk, for `make simulate SIMULATE_ARGS="--faults drbd"`."""
