"""Whether this daemon may act for its node: the node is not removed, and no other daemon runs as it."""
