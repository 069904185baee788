"""The commands `totemctl files` (the replicated file system) and `totemctl lock` (cluster-wide locks)."""
