"""PostgreSQL under Patroni on booted hosts, as docs/postgresql.md sets it up."""
