"""Decides where each service belongs. Every node computes the same from the shared files."""
