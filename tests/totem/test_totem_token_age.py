"""The token's age is not affected by timeouts configured after the token was last seen."""

from dataclasses import replace

import pytest

from totemd.config.model import TotemParameters
from totemd.totem.core import Core
from totemd.totem.effects import Log, RingEffect
from totemd.totem.ordering.circulation import resend_token, start_token_timers
from worlds.nobody import Nobody


@pytest.mark.parametrize("configured_s", [0.5, 1.0, 10.0])
def test_a_late_token_warning_names_the_running_timeout(configured_s: float) -> None:
    effects: list[RingEffect] = []
    parameters = TotemParameters(token_timeout_s=1.0)
    core = Core(1, parameters, 0, Nobody(), lambda: 0.5, effects.append)
    core.now = 100.0
    start_token_timers(core)
    core.ordering.token_copy = (2, b"token")
    core.set_parameters(replace(parameters, token_timeout_s=configured_s))
    core.now = 100.5
    resend_token(core)
    assert not any(isinstance(effect, Log) for effect in effects)
    core.now = 100.8
    resend_token(core)
    resend_token(core)
    told = [effect.text for effect in effects if isinstance(effect, Log)]
    assert told == ["the token has not been seen for 800 ms; token timeout: 1000 ms"]
