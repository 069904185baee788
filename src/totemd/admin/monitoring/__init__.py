"""Gathers the state that the diagnosis examines, and runs the doctor and the support report."""
