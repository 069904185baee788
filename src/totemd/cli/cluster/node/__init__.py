"""`totemctl cluster node`: commands that change a listed node."""
