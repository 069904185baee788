"""Runs the real failover logic of highly available services on simulated hosts, and checks its guarantees."""
