"""The totemctl commands for developers and first-time users: `simulate`, `decode` and `demo`."""
