"""Inquiries through the shared files, the only kind that commands, daemons and runners of release 0.3.0 know.

The daemon's part of a rolling upgrade is `services.questions.older`. This part does IO as a client of the store, so it
cannot be in the daemon's core.
"""
