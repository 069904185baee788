"""Containers and virtual machines whose definitions are in the shared files."""
