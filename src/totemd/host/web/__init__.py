"""What the store, the web service and `totemctl web enable` share about remote access to the web UI."""
