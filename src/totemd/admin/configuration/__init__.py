"""The operations on the replicated configuration: its text, single settings, links, keys and the witness."""
