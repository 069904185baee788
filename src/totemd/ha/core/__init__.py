"""Decides which node runs each highly available service, without IO (protocol/, chapter "Service ownership")."""
