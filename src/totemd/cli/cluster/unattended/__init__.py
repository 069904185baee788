"""Idempotent `totemctl cluster` commands, for scripts and configuration management tools."""
