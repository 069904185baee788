"""A node's web UI and HTTP API.

`totemctl web serve` is a separate process that has only read access of its own. For a change it passes the caller's API
token to the daemon or the file store. Pages are rendered here; their buttons and editors call the API.

There are no cookies, because a browser sends them to every port of a host, and so to other users' servers. Instead the
page's script keeps the session secret and sends it with each request.
"""
