"""Timestamps in messages about the shared files."""

import time


def format_time(time_ns: int) -> str:
    """Format a timestamp as local date and time, in a form that `files restore --at` accepts."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(time_ns // 10**9))
