"""Calls the standard fence agents. `totemd.ha.core.power.fencing` decides when."""
