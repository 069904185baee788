"""The one result of every diagnosis. A finding holds data; its texts are made last, from its rule."""

from collections.abc import Iterator, Mapping
from shlex import quote
from string import Formatter
from typing import Any, Final

from totemd.client.records import HistoryEvent
from totemd.diagnosis.names import event_text
from totemd.diagnosis.rules import RULES
from totemd.diagnosis.rules.rule import Outcome as Outcome
from totemd.diagnosis.rules.rule import Rule
from totemd.diagnosis.rules.rule import Severity as Severity
from totemd.firewall.advice import how_to_open
from totemd.host.container_advice import suited
from totemd.ids import NodeId
from totemd.naming import Wording, join_texts, listed, named, say
from totemd.record import record, replace

type Names = Mapping[int, str] | None
"""The names of the nodes by id, or None for texts that give only ids."""

_PROSE_FACTS: Final = ("error", "event", "known", "symptom", "text", "verdict", "warning")


@record
class Remedy:
    """What to do: in words, as the main command, as the name of a management operation, and as a page of the manual.

    `nodes` and `service` are what the operation applies to.
    """

    text: str
    command: str
    operation: str
    manual: str
    nodes: tuple[NodeId, ...]
    service: str


@record
class Finding:
    """A problem, a past incident, or the result of a check that found nothing. `found` makes one."""

    code: str
    """The key of its rule."""
    nodes: tuple[NodeId, ...]
    """The affected nodes; empty if the whole cluster is affected."""
    facts: Mapping[str, Any]
    cause: str
    """The keyword for scripts, such as "crash"."""
    root_cause: str = ""
    """A more specific keyword, if there is one: "partition" for "silence"."""
    service: str = ""
    evidence: tuple[HistoryEvent, ...] = ()
    ruled_out: tuple[str, ...] = ()
    """If the cause is unknown, the faults that the path probes have ruled out."""
    check: str = ""
    severity: Severity = Severity.WARNING
    caused_by: Finding | None = None

    @property
    def rule(self) -> Rule:
        """Its row in the rule table."""
        return RULES[self.code]

    @property
    def outcome(self) -> Outcome:
        """The result of the check."""
        return self.rule.outcome

    @property
    def failed(self) -> bool:
        """Whether the check has failed."""
        return self.rule.outcome is Outcome.FAILED

    @property
    def subject(self) -> str:
        """What it is about: "service:web", "node:2,3" or "cluster"."""
        if self.service:
            return f"service:{self.service}"
        return f"node:{','.join(map(str, sorted(self.nodes)))}" if self.nodes else "cluster"

    @property
    def identity(self) -> str:
        """The codes and files of a fault on this host. It tells whether two processes have found the same fault."""
        return " ".join(f"{part.code}:{part.facts.get('path') or part.facts.get('key', '')}" for part in self.parts())

    @property
    def sentence(self) -> str:
        """The description, with nodes given by id."""
        return self.text(None)

    @property
    def remedy(self) -> str:
        """The next step, with nodes given by id. It is empty if there is nothing to do."""
        return self.advice(None).text

    @property
    def undecided(self) -> str:
        """What cannot be told yet, with nodes given by id."""
        return self.doubt(None)

    @property
    def begins_with_name(self) -> bool:
        """Whether the description begins with a fact that is not prose, such as a unit or a path."""
        literal, field, format_spec, _ = next(iter(Formatter().parse(self.rule.text)), ("", None, None, None))
        if literal or field is None:
            return False
        fact = self.facts.get(field)
        if isinstance(first := fact[0] if isinstance(fact, list) and fact else fact, Finding):
            return first.begins_with_name
        return format_spec != "reported" and field not in _PROSE_FACTS

    def parts(self) -> Iterator[Finding]:
        """Yield this finding, and those that its texts include."""
        yield self
        for fact in self.facts.values():
            for each in fact if isinstance(fact, list) else [fact]:
                if isinstance(each, Finding):
                    yield from each.parts()

    def text(self, names: Names) -> str:
        """Return the description."""
        return self._fill(self.rule.text, names)

    def doubt(self, names: Names) -> str:
        """Return what cannot be told yet."""
        return next((part._fill(part.rule.undecided, names) for part in self.parts() if part.rule.undecided), "")

    def advice(self, names: Names, unit: str = "totemd") -> Remedy:
        """Return the remedy for daemons that run as `unit`. What its rule lacks comes from the included findings."""
        remedy = self._advice_for_systemd(names, unit)
        return replace(remedy, text=suited(remedy.text), command=suited(remedy.command))

    def _advice_for_systemd(self, names: Names, unit: str) -> Remedy:
        parts = [*self.parts()]
        commands = [part._fill(part.rule.command, None, unit) for part in parts]
        acted = next((part for part in parts if part.rule.operation), self)
        manual = next((part.rule.manual for part in parts if part.rule.manual), "")
        return Remedy(
            text=self._fill(self.rule.remedy, names, unit, commands[0]),
            command=next(filter(None, commands), ""),
            operation=acted.rule.operation,
            manual=manual or (f"health.md#{self.check}" if self.check else "troubleshooting.md"),
            nodes=acted.nodes,
            service=self.service,
        )

    def _fill(self, template: str, names: Names, unit: str = "totemd", command: str = "") -> str:
        subjects = {"nodes": self.nodes, "service": self.service, "daemon": unit}
        text = _Wording(unit).say(template, command=command, **subjects, **self.facts)
        return named(text, names) if names else text


class _Wording(Wording):
    """Fills in the placeholders that `Rule` describes."""

    def __init__(self, unit: str) -> None:
        self._unit = unit

    def format_field(self, value: Any, format_spec: str) -> str:
        match value, format_spec:
            case None, _:
                return ""
            case _, "tcp" | "udp":
                return how_to_open(format_spec, *(value if isinstance(value, list) else [value]))
            case list(), _:
                return join_texts("; ", filter(None, (self.format_field(each, format_spec) for each in value)))
            case Finding(), "":
                return value.sentence
            case Finding(), _:
                return say("; {}" if format_spec == "also" else "{}", value._advice_for_systemd(None, self._unit).text)
            case (tuple(), "") | (_, "node"):
                return listed(value if isinstance(value, tuple) else (value,))
            case tuple(), _:
                return format_spec.split("|")[len(value) != 1]
            case HistoryEvent(), _:
                return event_text(value)
            case _, "reported":
                return super().format_field(value, "")
            case _, "quoted":
                return quote(str(value))
        return super().format_field(value, format_spec)


def found(
    code: str, nodes: tuple[NodeId, ...] = (), evidence: tuple[HistoryEvent, ...] = (), service: str = "", **facts: Any
) -> Finding:
    """Return a finding of the rule `code`."""
    rule = RULES[code]
    return Finding(
        code, nodes, facts, code.partition(".")[0], rule.root_cause, service, evidence, severity=rule.severity
    )


def because(cause: Finding, code: str, **facts: Any) -> Finding:
    """Return a finding whose sentence includes its cause. It keeps the keywords, nodes and evidence of that cause."""
    return replace(cause, code=code, facts={"cause": cause, **facts}, caused_by=cause)


def passed(text: str) -> Finding:
    """Return the result of a check that passed."""
    return found("passed", text=text)


def not_applicable(text: str) -> Finding:
    """Return the result of a check that does not apply."""
    return found("not_applicable", text=text)


def unknown(text: str) -> Finding:
    """Return the result of a check that could not be made."""
    return found("unknown.check", text=text)
