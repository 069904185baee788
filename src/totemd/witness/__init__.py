"""The witness server and its commands. A witness decides which node of a two-node cluster may continue alone."""
