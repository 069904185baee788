"""Evidence about the network paths to other nodes, for diagnosis. Membership never depends on it."""
