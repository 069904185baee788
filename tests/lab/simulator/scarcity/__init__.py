"""Scarce bandwidth and CPU time: the simulator's models of both, and the measurements that judge a ring under them."""
