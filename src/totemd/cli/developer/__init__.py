"""The totemctl commands for developers and first-time users: `decode` and `demo`."""
