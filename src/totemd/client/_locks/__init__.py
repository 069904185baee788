"""Cluster locks and leases, for the blocking and the async client alike.

Each attempt to take a lock is an `Acquisition`. It runs in the client's `Keeper` thread, which no cancellation or
KeyboardInterrupt can reach. The application only starts it, waits for it, and tells it to end.
"""
