"""Describes an exception that a process must survive, even if it has run out of descriptors."""

import traceback


def format_traceback(error: BaseException) -> str:
    """Return the traceback of `error`. Without free descriptors, it lacks the source lines and the causes."""
    try:
        return "".join(traceback.format_exception(error))
    except OSError:
        # The module imports several others only now.
        frames = [
            f'  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}\n'
            for frame, line in traceback.walk_tb(error.__traceback__)
        ]
        return f"Traceback (most recent call last):\n{''.join(frames)}{error!r}\n"
