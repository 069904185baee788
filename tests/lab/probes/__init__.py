"""Standalone programs that tests run beside a daemon, or with a released version's Python."""
