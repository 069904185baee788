"""One service's life on one node, from its takeover to its release."""
