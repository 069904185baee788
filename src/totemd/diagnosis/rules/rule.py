"""A row of the rule table."""

from enum import StrEnum

from totemd.record import record


class Outcome(StrEnum):
    """The result of a check. UNKNOWN means that the check applies, but its input could not be measured."""

    PASSED = "passed"
    FAILED = "failed"
    NOT_APPLICABLE = "not_applicable"
    UNKNOWN = "unknown"


class Severity(StrEnum):
    """The effect of a failed check: CRITICAL if clients are not served, WARNING if service is degraded or at risk."""

    CRITICAL = "critical"
    WARNING = "warning"


@record
class Rule:
    """What a finding means, and what to do about it. The texts are format strings for the finding's facts.

    | placeholder                          | prints                                                   |
    |--------------------------------------|----------------------------------------------------------|
    | `{nodes}`, any other tuple, `{x:node}` | nodes, with their names if these are known             |
    | `{nodes:has|have}`                   | the singular or the plural                               |
    | `{x:quoted}`                         | a word for the shell                                     |
    | `{x:reported}`, an event             | a daemon's own words, which name nodes by id             |
    | `{cause}`, any other finding         | its sentence                                             |
    | `{x:remedy}`, `{x:also}`             | its remedy; the latter after a semicolon, if there is one |
    """

    text: str
    remedy: str = ""
    command: str = ""
    """The main command of the remedy, which includes it as `{command}`."""
    operation: str = ""
    """The management operation that carries out the remedy."""
    manual: str = ""
    """The page of the manual. By default, that is the section on the check."""
    undecided: str = ""
    """What cannot be told yet, such as which end of a link is at fault."""
    outcome: Outcome = Outcome.FAILED
    severity: Severity = Severity.WARNING
    """Only the doctor's rules set it. A health check gives its own severity to its findings."""
    root_cause: str = ""
    """The more specific keyword for scripts, if there is one beside the first part of the code."""
    follows: tuple[str, ...] = ()
    """The checks and causes of which this can be a consequence, the most direct first."""
    healed: bool = False
    """Whether the finding is about the past."""
    in_status: bool = False
    """Whether `totemctl status` shows the same as one of the daemon's warnings."""
