"""In-memory stand-ins for networks, rings and clusters, for tests that start no daemon."""
