"""The commands `totemd`, `totemctl` and `totemd-files`: argument parsing, output and exit codes."""
