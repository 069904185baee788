"""Serves reads from the committed state, and keeps that state across a restart."""
