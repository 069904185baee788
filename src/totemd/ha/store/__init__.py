"""The parts of `ha` that run in the store, totemd-files."""
