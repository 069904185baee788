"""Fault schedules: their format, the fault sets, generation from a seed, and shrinking."""
