"""Idempotent cluster commands for scripts and configuration management."""
