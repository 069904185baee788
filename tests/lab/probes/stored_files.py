"""Write or describe shared files with the installed totemd's client.

python stored_files.py SOCKET write DIRECTORY   make entries of every kind, and print a time between two changes
python stored_files.py SOCKET lease PATH        make a leased file, and leave its lock held
python stored_files.py SOCKET describe          print all entries, with their older versions
"""

import json
import os
import sys
import time
from hashlib import sha256

from totemd.client import open_files

LARGE = bytes(range(256)) * 1200
ATTRIBUTES = ("kind", "version", "size", "mode", "owner", "group", "mtime_ns", "ident", "to", "lease", "secret")


def write(files, top):
    files.make_directory(top, mode=0o750)
    files.put(f"{top}/hosts", b"first", mode=0o640)
    files.put(f"{top}/removed", b"removed")
    # A time on the command line has whole seconds.
    time.sleep(1.1)
    between = int(time.time())
    time.sleep(0.1)
    files.put(f"{top}/hosts", b"second")
    files.remove(f"{top}/removed")
    files.put(f"{top}/draft", LARGE, mode=0o600)
    files.rename(f"{top}/draft", f"{top}/größe")
    files.put(f"{top}/empty", b"")
    files.set_rights(f"{top}/empty", mode=0o640, owner="www-data", group="adm")
    files.make_link(f"{top}/link", "hosts")
    files.make_directory("/private", may_exist=True)
    files.put(f"/private{top}.key", b"secret")
    return between


def lease(files, path):
    with files.lock(path[1:], lease_s=600) as lock:
        files.put(path, b"leased", lease=lock)
        print(lock.token, flush=True)
        os._exit(0)


def entries(files):
    """Return the attributes and the content's checksum of each entry. This does not flush the journal."""
    found = {}
    for entry in files.list(whole=True):
        found[entry.path] = {name: getattr(entry, name) for name in ATTRIBUTES if hasattr(entry, name)}
        if entry.kind == "file":
            found[entry.path]["sha256"] = sha256(files.get(entry.path).data).hexdigest()
    return found


def older_versions(files, path):
    return {
        str(old.version): sha256(files.old_content(path, old.version)).hexdigest()
        for old in files.old_versions(path)
        if (old.path, old.kind) == (path, "file")
    }


def describe(files):
    found = entries(files)
    removed = [f"{path}/removed" for path in found if f"{path}/hosts" in found]
    older = {path: older_versions(files, path) for path in (*found, *removed)}
    return {"entries": found, "older": {path: versions for path, versions in older.items() if versions}}


def main():
    socket, action, *words = sys.argv[1:]
    with open_files(socket) as files:
        print(json.dumps({"write": write, "lease": lease, "describe": describe}[action](files, *words)))


if __name__ == "__main__":
    main()
