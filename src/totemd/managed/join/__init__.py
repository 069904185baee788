"""The protocol by which a new node joins a managed cluster: tickets, messages, probes and state machines."""
