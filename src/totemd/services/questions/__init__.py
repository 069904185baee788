"""Requests and replies among the members of a ring (protocol/, chapter "Services", section "Questions")."""
