"""Calls the standard fence agents. `totemd.ha.core.fencing` decides when."""
