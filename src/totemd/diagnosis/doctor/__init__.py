"""Host and network probes of `totemctl doctor`, and the format of its findings."""
