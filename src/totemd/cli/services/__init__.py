"""The commands for highly available services: `totemctl service`, and `totemctl node drain`."""
