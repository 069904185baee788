"""The judges, which observe a cluster from outside."""
