"""Plays one generated schedule on corosync and on totemd, and compares what the programs of their libraries see."""
