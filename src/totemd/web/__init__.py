"""A node's web UI, which shows in a browser what `totemctl` shows.

`totemctl web serve` is a separate, read-only process. It queries the daemon once on behalf of all open pages. There are
no cookies, because a browser sends them to every port of a host, and so to other users' servers. Instead the page's
script keeps the session secret and sends it with each request.
"""
