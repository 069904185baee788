"""Everything that a node reports about itself: status, metrics, statistics and history events."""
