"""`totemctl node`: commands that change the settings of a node in the nodelist."""
