"""DRBD 8.4: the commands of ha-drbd@.service, and the handlers that keep an outdated disk from being promoted."""
