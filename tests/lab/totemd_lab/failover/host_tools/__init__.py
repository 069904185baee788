"""Rounds in which the hosts' own tools act on a service, and resource agents are set up wrongly."""
