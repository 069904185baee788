"""The votequorum service, which decides from the members' votes whether this node has quorum."""
