"""Diagnoses cluster problems from the daemon's status and event history, for totemctl, alerts and the web UI."""
