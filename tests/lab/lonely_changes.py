"""Run a single store on a directory, and make the changes on standard input. Prints the time after each.

python lonely_changes.py DIRECTORY

Runs with the released and with the present package. A change is a step in JSON, with its content as text.
"""

import json
import sys
import time
from pathlib import Path

from lonely_files import LonelyFiles
from totemd.client import open_files


def main():
    times = []
    with LonelyFiles(Path(sys.argv[1])) as lonely, open_files(lonely.socket) as files:
        for step in json.load(sys.stdin):
            files.change([{**step, "data": step["data"].encode()} if "data" in step else step])
            times.append(time.time_ns())
    print(json.dumps(times))


if __name__ == "__main__":
    main()
