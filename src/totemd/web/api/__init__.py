"""The HTTP API under /api/v1.

Each operation is a typed function in `monitoring`, `management`, `configuration` or `files`. Its signature defines the
parameters, their validation and the OpenAPI document. Operations do not check roles: they use connections that carry
the caller's API token, and the daemon and the file store decide what it may do.
"""
