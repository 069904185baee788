"""The daemon process: the event loop, sockets and disk IO that drive the protocol state machine (`Node`).

`net` has the ring's sockets, `clients` the local sockets, and `managed` the extra tasks of a managed cluster. Protocol
decisions do not belong here: the simulator replaces this package.
"""
