"""Highly available services on booted hosts: nginx for outage times, and generated unit graphs with their judge."""
