"""Parts of the database: writing many rows, and choosing the older versions to keep."""
