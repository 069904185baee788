"""The commands `totemctl files` and `totemctl lock`."""
