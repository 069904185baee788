"""nginx with a floating address on booted hosts, for bench/services.py and the test of the tutorial."""
