"""Highly available services: `core` decides where they run, and `runner` starts and stops them on this host."""
