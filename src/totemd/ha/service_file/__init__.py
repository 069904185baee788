"""The TOML file of `totemctl service export` and `apply`. Its keys derive from the table of settings. No IO."""
