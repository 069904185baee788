"""Host and network probes of `totemctl cluster doctor`, and the format of its findings."""
