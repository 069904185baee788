"""The text, tables and JSON that the commands, the web UI and the alerts share."""
