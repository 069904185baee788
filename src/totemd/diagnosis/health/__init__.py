"""The health checks: `measure` collects the state, and `registry` evaluates every check on it."""
