"""Resource agents, and the formats that fence agents share with them."""
