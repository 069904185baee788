"""Explanations of a cluster's state, derived from status and history. Shared by commands, alerts and the web UI."""
