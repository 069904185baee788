"""The IO of a managed node: configuration and key files, invitations, joins and link trials."""
