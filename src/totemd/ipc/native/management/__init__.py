"""The requests that make a management operation happen once, on the node that it names, and without loss of quorum."""
