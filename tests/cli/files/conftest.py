"""A store that the tests of one module share."""

import pytest

from lonely_files import LonelyFiles


@pytest.fixture(scope="module")
def socket(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("files")) as lonely:
        yield lonely.socket
