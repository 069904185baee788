"""Rounds in which one of Debian's servers keeps its data on a shared disk."""
