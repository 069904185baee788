"""A node's web UI and HTTP API.

The server, `totemctl web serve`, is a separate process with read-only access to the cluster. To make a change, it
passes the user's API token to totemd or totemd-files. Pages are rendered on the server, and their buttons call the API.

Sessions use no cookies, because a browser would also send them to other users' servers on other ports of the same host.
Instead, a script in the page sends the session secret with each request.
"""
