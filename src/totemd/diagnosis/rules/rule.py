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

    - `{nodes}`, any other tuple, and `{id:node}` print nodes, with their names if these are known.
    - `{nodes:has|have}` prints the singular or the plural, and `{path:quoted}` a word for the shell.
    - `{port:tcp}` and `{port:udp}` print the commands that open a port, or a list of them, in firewalld and ufw.
    - `{daemon}` prints the daemon's systemd unit, which may be "corosync".
    - An event, and `{text:reported}`, print a daemon's own words.
    - `{cause}`, and any other finding or list of findings, print their sentences.
    - `{cause:remedy}` prints the remedy. `{cause:also}` prints it after a semicolon, unless the fact is None.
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
    is_reaction: bool = False
    """Whether it is an administrator's answer to a fault. It leads that fault's consequences, but has caused none."""
