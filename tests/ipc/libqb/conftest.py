"""Skip conditions for the libqb tests."""
