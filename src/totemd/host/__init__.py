"""Operating system facilities that several processes share: addresses, state directory, logging, scheduling,
systemd.
"""
