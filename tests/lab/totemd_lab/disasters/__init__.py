"""A cluster of booted hosts that tests break, and repair by following the advice that totemd prints."""
