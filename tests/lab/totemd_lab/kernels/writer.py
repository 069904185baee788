"""Runs in an emulated host: appends unique lines to a file, and prints each once it is flushed. Any error ends it."""

import fcntl
import itertools
import os
import sys
import time


def write(path: str) -> None:
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    # An NFS client whose lock is lost gets errors.
    fcntl.flock(file, fcntl.LOCK_EX)
    os.fsync(os.open(os.path.dirname(path), os.O_RDONLY))
    name = os.path.basename(os.path.dirname(path))
    run = f"{name}-{os.uname().nodename}-{os.urandom(4).hex()}"
    for number in itertools.count():
        line = f"{run}-{number}\n".encode()
        os.write(file, line)
        os.fsync(file)
        os.write(1, line)
        time.sleep(0.5)


if __name__ == "__main__":
    write(sys.argv[1])
