"""The interface of a source of conditions, and the scheduler that keeps all their results current."""
