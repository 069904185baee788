"""The image of the work tree, that of the previous release, and three hosts to run them."""

import os
import shutil
import subprocess
from contextlib import ExitStack, closing

import pytest

from totemd_lab.image_hosts import ROOT, ImageHost, build_image, unpack_podman
from totemd_lab.places import Bridge
from totemd_lab.released import PREVIOUS_RELEASE
from totemd_lab.requirements import refuse


@pytest.fixture(scope="session")
def image():
    """The name of the work tree's image. It is compiled, unless COMPILE=0."""
    if shutil.which("mmdebstrap") is None:
        refuse("needs mmdebstrap")
    unpack_podman()
    build_image(ROOT, "totemd:present", compiled=os.environ.get("COMPILE") != "0")
    return "totemd:present"


@pytest.fixture(scope="session")
def released_image(image, tmp_path_factory):
    """The name of the image of the previous release."""
    source = tmp_path_factory.mktemp("released")
    # Unlike a zip file, this keeps the scripts executable.
    archive = subprocess.run(["git", "-C", ROOT, "archive", PREVIOUS_RELEASE], capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
    build_image(source, "totemd:previous", compiled=False)
    return "totemd:previous"


@pytest.fixture
def hosts(image):
    """Three hosts on one switch. After a test, their containers' logs are printed."""
    with ExitStack() as opened:
        bridge = opened.enter_context(closing(Bridge()))
        made = [opened.enter_context(closing(ImageHost(f"n{number}"))) for number in (1, 2, 3)]
        for number, host in enumerate(made, 1):
            bridge.attach(host, f"10.78.0.{number}/24")
        yield made
        for host in made:
            print(f"--- {host.name}\n{host.attempt('docker logs --tail 60 sea 2>&1').stdout}")
