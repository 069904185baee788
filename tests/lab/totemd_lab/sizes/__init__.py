"""Measures what the whole product costs each of up to 32 booted hosts."""
