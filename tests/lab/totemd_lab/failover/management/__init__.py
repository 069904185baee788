"""Generated combinations of features, managed through the CLI and the API, and then restored at another site."""
