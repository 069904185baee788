"""Random incidents on real nodes, to test the health checks and `totemctl why`. Run bench/incidents.py."""
