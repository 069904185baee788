"""The page of a node: what `totemctl` shows, for a browser.

`totemctl web serve` is a process of its own, which can look and nothing else. It asks the daemon once for all who have
the page open. There are no cookies, for a browser sends those to every port of a host, and so to other users' programs:
the page's script keeps the session's secret, and shows it with each request.
"""
