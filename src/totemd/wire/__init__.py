"""Codecs between packets and records, compatible with corosync. They hold no state."""
