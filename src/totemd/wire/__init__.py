"""Stateless functions that encode and decode network packets in corosync's wire format."""
