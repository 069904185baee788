"""Administration of highly available services (add, start, stop, move ...) for totemctl and the HTTP API.

An operation only stores a request in the replicated file system. The totemd-services processes on the nodes carry it
out, and `Admin.wait` waits for them.

A rejected or failed operation raises Refused. Its error code is "not_found", "exists", "invalid", "failed" or
"timeout", or is passed on from totemd-files.
"""
