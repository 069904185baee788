"""Faults that show only at the next failover, and a judge that compares totemd's predictions with what happens."""
