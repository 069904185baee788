"""Two booted nodes and a witness under load, for bench/witness.py and the test of the manual."""
