"""The server side of the native socket, without IO: frames, sessions and request handlers."""
