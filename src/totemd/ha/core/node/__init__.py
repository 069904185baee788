"""What a runner does for its node as a whole: it advances all services, reports on them and shuts down."""
