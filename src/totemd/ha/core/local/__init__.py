"""What a runner knows about a service on its own host, and what paces the host's starts and migrations."""
