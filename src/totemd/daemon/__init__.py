"""The IO around a `Node`: the event loop, the fast path and the crash notifier.

`net` has the ring's sockets, `clients` the local sockets, and `managed` the extra tasks of a managed cluster.
Protocol decisions do not belong here: the simulator replaces this package.
"""
