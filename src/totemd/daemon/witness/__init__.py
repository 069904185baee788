"""The daemon's IO for a witness: the connection to it, and the requests that add and remove it."""
