"""The way of a write: whose turn it is, how large removals are put off, and when a write is acknowledged."""
