"""Generated edits of a file of services, with typos."""
