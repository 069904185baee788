"""Network faults and foreign traffic for rings in namespaces: loss, partitions, delay, floods and packet capture."""
