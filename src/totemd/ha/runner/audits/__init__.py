"""Periodic searches for faults that neither systemd nor a service's check reports."""
