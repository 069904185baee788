"""Who may run a service or lead an election: what the runner shares with the daemon and the client. No IO."""
