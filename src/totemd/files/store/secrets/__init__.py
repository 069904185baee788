"""Keeps the attribute "secret" through changes, applies it to older versions, and erases those."""
