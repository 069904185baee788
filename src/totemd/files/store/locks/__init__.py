"""Serves the clients' lock requests."""
