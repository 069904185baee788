"""Leader election for Python programs, by the rules of `totemd.ha.core.ownership`."""
