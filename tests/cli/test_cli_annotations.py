"""A server frees the annotations that it never reads."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.realtime

SCRIPT = """
import sys
from dataclasses import fields

import totemd.errors
from totemd.cli.annotations import free_annotations

free_annotations()
from totemd.client import blocking, requests
from totemd.client.records import Status
from totemd.host import service_manager, wakeup

for function in totemd.errors.printable, service_manager.one_line, wakeup.Wakeup.wait:
    assert function.__annotations__ == {}, function
assert "trio" not in sys.modules

assert "return" in requests.status.__annotations__
assert {field.name: field.type for field in fields(Status)}["quorate"] is bool
"""


def test_functions_lose_their_annotations_but_requests_and_records_keep_theirs():
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
