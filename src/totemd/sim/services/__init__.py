"""Simulates highly available services: the real runner core on simulated hosts, and checks of its guarantees."""
