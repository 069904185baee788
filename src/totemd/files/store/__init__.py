"""The store: the process that keeps a node's replica of the shared files on disk and serves it to local clients."""
