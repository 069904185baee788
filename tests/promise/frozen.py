"""The archives of stored data, and the ways to ask a cluster that freeze.py shares with the tests."""

import json
import os
import ssl
import tarfile
import time
from contextlib import closing, contextmanager, suppress
from functools import cache
from http.client import HTTPSConnection
from pathlib import Path
from unittest.mock import patch

from totemd_lab.network.reservations import try_reserving_ports
from totemd_lab.places import PYTHON, SLOWNESS
from totemd_lab.waiting import wait_for
from web_service import web_service

ARCHIVES = Path(__file__).with_name("archives")
WITNESS_ADDRESS = "127.0.0.9"
WITNESS_PORT_OFFSET = 10
WEB_PORT_OFFSET = 12
X509_V_FLAG_NO_CHECK_TIME = 0x200000


@cache
def manifest_of(archive):
    with tarfile.open(archive) as tar:
        return json.load(tar.extractfile(tar.next()))


def archives_with(key):
    """Return the archives whose manifests have `key`."""
    found = [one for one in sorted(ARCHIVES.glob("*.tar.xz")) if key in manifest_of(one)]
    assert found, key
    return found


def name_of(archive):
    return archive.name.removesuffix(".tar.xz")


@contextmanager
def unpacked(archive, directory, clock):
    """Unpack an archive and reserve its ports. Programs that start meanwhile have its date. Yield the manifest."""
    with tarfile.open(archive) as tar:
        # The default filter would change the modes.
        tar.extraction_filter = lambda member, _: member
        tar.extractall(directory)
    manifest, held = manifest_of(archive), []
    wait_for("no other test has the archive's ports", lambda: try_reserving_ports(manifest["port"], held), 300)
    clock.set_error(manifest["frozen_at"] + 5 - int(time.time()))
    with closing(held[0]), patch.dict(os.environ, clock.environment):
        yield manifest


def commands(by, node, *lines):
    """Run `totemctl --json` command lines of version `by` on a node."""
    with patch.dict(os.environ, {"TOTEMD_SOCKET": str(node.socket), "TOTEMD_FILES_SOCKET": str(node.store.socket)}):
        return by.run("totemctl", [["--json", *line.split()] for line in lines])


def ask(by, node, *lines):
    """Like `commands`, for those that must succeed. Return their parsed output."""
    results = commands(by, node, *lines)
    failed = [(line, ended) for line, ended in zip(lines, results, strict=True) if ended.status]
    assert not failed, failed
    return [parsed(ended.out) for ended in results]


def parsed(output):
    """Return a command's JSON value, or a list if it has printed several or none."""
    with suppress(json.JSONDecodeError):
        return json.loads(output)
    return [json.loads(line) for line in output.splitlines()]


def browse(node, port, authority, path, secret="", body=None):
    """Send a request as a browser that trusts only the certificate `authority`. Return the status and the body."""
    browser = ssl.create_default_context(cadata=authority)
    # The programs have the archive's date, and this process has not.
    browser.verify_flags |= X509_V_FLAG_NO_CHECK_TIME
    with closing(HTTPSConnection(node.address, port, timeout=20 * SLOWNESS, context=browser)) as connection:
        headers = {"Origin": f"https://{node.address}:{port}", "Authorization": f"Bearer {secret}"}
        connection.request("GET" if body is None else "POST", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()


@contextmanager
def web_console(directory, node, port, authority, python=PYTHON):
    """Serve a node's console on its address, and wait until it has a certificate from `authority`."""

    def is_trusted():
        with suppress(OSError):
            return browse(node, port, authority, "/")[0] == 200
        return False

    with web_service(directory, node.socket, node.store.socket, python, (f"--listen={node.address}", f"--port={port}")):
        wait_for(f"the browser trusts {node.name}: see {directory}", is_trusted, 20)
        yield
