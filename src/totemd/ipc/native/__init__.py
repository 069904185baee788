"""The server side of totemd's own client protocol (the native socket): framing, sessions and request handlers. No
IO.
"""
