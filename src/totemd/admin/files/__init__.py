"""Uploads of whole directory trees into the shared files."""
