"""Message packing, fragmentation and reassembly on top of the ring (corosync's totempg)."""
