"""A node's use of the witness, the third voter of a two-node cluster (protocol/, chapter "Witness")."""
