"""Synchronization after a membership change: the services of all members agree before delivery resumes."""
