"""The simulated administrator of a managed cluster, whose commands and mishaps combine with all faults."""
