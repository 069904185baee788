"""Decides the live migrations of virtual machines (protocol/, chapter "Live migration")."""
