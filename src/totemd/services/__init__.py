"""The replicated services that run on the ring's total order, one module or package each.

The node's `ServiceRegistry` dispatches messages and membership changes to every service.
"""
