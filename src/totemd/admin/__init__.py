"""Management operations that span the daemon, the file store and the services. Commands are thin callers.

An operation takes typed arguments, reports progress through a callback and returns a typed result. It parses no
command line and prints nothing. It can be interrupted and repeated: it reads the cluster's state and does what is left.
"""
