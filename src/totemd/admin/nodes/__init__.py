"""The operations on nodes, their daemons, join tickets and API tokens."""
