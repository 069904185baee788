"""What clients read: the committed state, and how long a read waits for it."""
