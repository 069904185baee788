"""The building blocks of commands: parsers, exit statuses, prompts and printing."""
