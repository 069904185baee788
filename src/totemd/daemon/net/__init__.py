"""The ring's UDP sockets for the udp, udpu and knet transports, and probes of whether other hosts are up."""
