"""The logic of a managed cluster, without IO: node identities, tickets, joining and edits to the configuration text."""
