"""Live migrations of the counting guest, with a fault or a command in a chosen phase."""
