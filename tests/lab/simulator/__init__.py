"""A deterministic simulator for whole nodes, and checkers for the protocol's guarantees."""
