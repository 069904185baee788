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


AS_MODULE = """
import runpy, sys
try:
    runpy.run_module(sys.argv.pop(1), run_name="__main__")
except SystemExit:
    from totemd.errors import printable
    assert printable.__annotations__ == {}
"""


@pytest.mark.parametrize("module", ["totemd.cli.daemon", "totemd.cli.files_daemon"])
def test_a_server_that_is_started_as_a_module_frees_them_like_the_installed_command(module):
    subprocess.run([sys.executable, "-c", AS_MODULE, module, "--version"], timeout=60, check=True)


def test_the_http_api_is_the_same_without_them():
    program = """
import json, sys
from totemd.cli.annotations import free_annotations
if sys.argv[1:]:
    free_annotations()
from totemd.web.api.openapi import openapi_document
from totemd.web.api.server import OPERATIONS
print(json.dumps(openapi_document(OPERATIONS), sort_keys=True))
"""
    plain, freed = (subprocess.check_output([sys.executable, "-c", program, *words], timeout=60) for words in ((), "1"))
    assert freed == plain
