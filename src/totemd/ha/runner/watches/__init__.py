"""Watches what systemd cannot see of a service: its file systems, disks and payloads, and the shared files' mount."""
