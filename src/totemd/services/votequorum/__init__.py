"""The votequorum service, built on pure functions for the quorum arithmetic and the message rules."""
