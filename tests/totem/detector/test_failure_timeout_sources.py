"""Where the failure timeout comes from."""

import pytest

from simulator.config_files import address, configuration_text
from totemd.config.loader import load
from totemd.config.model import TimeoutSource
from totemd.errors import ConfigError

MANAGED = {"cluster_id": "0123456789abcdef" * 2}


def parameters(totem, *, nodes=3, is_guest=False):
    text = configuration_text((1,) * nodes, tuple(totem.items()), ())
    return load(
        text, file="test", resolve=lambda name, version: [name], local_addresses=[address(1)], is_guest=is_guest
    ).totem


@pytest.mark.parametrize(
    ("totem", "options", "seconds", "source"),
    [
        ({}, {"nodes": 2}, 3.0, TimeoutSource.TOKEN),
        ({}, {"nodes": 5}, 4.95, TimeoutSource.TOKEN),
        ({}, {"is_guest": True}, 3.65, TimeoutSource.TOKEN),
        ({"token": 30000, "token_coefficient": 0}, {}, 30.0, TimeoutSource.TOKEN),
        ({"token": 30000, "silence": 1000}, {}, 1.0, TimeoutSource.SILENCE),
        ({"silence": 0}, {}, 0.0, TimeoutSource.SILENCE),
        (MANAGED, {}, 1.0, TimeoutSource.MANAGED),
        (MANAGED, {"is_guest": True}, 5.0, TimeoutSource.MANAGED_GUEST),
        (MANAGED | {"token": 10000}, {"is_guest": True}, 10.65, TimeoutSource.TOKEN),
        (MANAGED | {"silence": 2000}, {"is_guest": True}, 2.0, TimeoutSource.SILENCE),
    ],
)
def test_silence_wins_then_an_explicit_token_then_the_managed_default(totem, options, seconds, source):
    found = parameters(totem, **options)
    assert (found.silence_s, found.silence_source) == (seconds, source)


def test_a_tiny_silence_is_refused():
    with pytest.raises(ConfigError, match="1 ms is too short"):
        parameters({"silence": 1})
