"""Inquiries through the shared files, the only kind that commands, daemons and runners of release 0.3.0 know."""
