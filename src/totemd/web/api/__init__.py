"""The HTTP API under /api/v1.

Each operation is a typed function in `monitoring`, `management`, `configuration` or `files`. Parameter validation and
the OpenAPI document are derived from the function's signature.

Operations do not check permissions themselves. They pass the caller's API token to totemd and totemd-files, which
decide what the caller may do.
"""
