"""The witness server, which decides which node of a two-node cluster may continue alone, and its commands."""
