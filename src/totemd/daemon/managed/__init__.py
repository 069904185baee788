"""IO for a cluster that replicates its own configuration: configuration and key files, joins, and tests of new
links.
"""
