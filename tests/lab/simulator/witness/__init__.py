"""The simulated witness of a two-node cluster, with its faults and checks (protocol/, chapter "Witness")."""
