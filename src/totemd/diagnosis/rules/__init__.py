"""The rule table of `health`, `why`, `doctor`, the alerts and the web UI: the meaning and remedy of each code.

The part of a code before the dot is the keyword that scripts see: a cause, or the name of a check. It never changes.
The rules "step.*" are parts of other findings.
"""

from typing import Final

from totemd.diagnosis.rules import doctor, health, hosts, ring, start

_PARTS: Final = (ring.RULES, health.RULES, hosts.RULES, start.RULES, doctor.RULES)
RULES: Final = {code: rule for part in _PARTS for code, rule in part.items()}
assert len(RULES) == sum(map(len, _PARTS)), "a code has two rules"
