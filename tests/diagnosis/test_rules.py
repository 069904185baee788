"""The rule table: every row can be put into words, and its remedy can be followed."""

import ast
import re
import shlex
from pathlib import Path
from string import Formatter

import pytest

from totemd.admin import catalogue
from totemd.cli import ctl
from totemd.client.records import ClusterWarning
from totemd.diagnosis.absences import warning_facts
from totemd.diagnosis.finding import Outcome, found
from totemd.diagnosis.health.registry import CHECKS
from totemd.diagnosis.rules import RULES
from totemd.diagnosis.rules.ring import MEASURED
from totemd.node.nodelist import report
from totemd.node.reporting.link_report import latent_warnings, link_warnings

ROOT = Path(__file__).parents[2]
OPENINGS = """
    accept add allow assign be bring check compare complete copy correct delete enable find fix free give keep let look
    make raise read remove restart restore run see set start stop synchronize test upgrade use wait
    after as for if in on only to unless with
"""
"""A remedy begins with an imperative, or with the condition, purpose or place of one."""

WORDS = {"way_out": "cluster recover", "removal": "remove 2", "options": "", "adopt": "", "advice": "check it"}
WORDS["where"] = "on this host"
WORDS["path"] = "/app"


class Sample(int):
    """A fact that fits any placeholder."""

    def __getattr__(self, name):
        return self


def placeholders(rule):
    templates = (rule.text, rule.remedy, rule.command, rule.undecided)
    fields = [each[1:3] for template in templates for each in Formatter().parse(template) if each[1]]
    return [(re.match(r"\w+", name)[0], name, spec) for name, spec in fields]


def sample(code):
    facts = {}
    for name, field, spec in placeholders(RULES[code]):
        if spec in ("remedy", "also"):
            facts[name] = found("left.reboot", (2,))
        elif "|" in spec or "[" in field:
            facts[name] = (2,)
        else:
            facts.setdefault(name, WORDS.get(name, "it" if spec == "reported" else Sample(2)))
    facts = {name: fact for name, fact in facts.items() if name not in ("nodes", "service", "command", "daemon")}
    return found(code, (2,), service="web", **facts)


@pytest.fixture(scope="module")
def parser():
    return ctl.build_parser()


def check_remedy(text, parser):
    assert re.match(r"\w+", text)[0] in OPENINGS.split(), text
    assert re.search(r"\w \S", text), text
    assert not re.search(r"[.,;: ]$|[;,] *[;,]|None", text), text
    assert text.count("`") % 2 == text.count("(") - text.count(")") == 0, text
    ends = r" (?:on|or|and|here|there)\b|[`,;)]|\. |$"
    for command in re.findall(rf"totemctl (.+?)(?:{ends})", text):
        if not command.endswith("--help"):
            parser.parse_args(shlex.split(command.replace("SECONDS", "1").replace("ADDRESS", "192.0.2.1")))


def test_every_remedy_is_a_sentence_whose_commands_exist(parser):
    operations = {each.name: each.declared.command for each in catalogue.operations()}
    for code, rule in RULES.items():
        advice = sample(code).advice({2: "ling"})
        if rule.remedy or (rule.outcome is Outcome.FAILED and not code.startswith("step.")):
            check_remedy(advice.text, parser)
        assert not rule.command or advice.command in advice.text, code
        if rule.operation:
            command = re.match(r"[a-z -]+", operations[rule.operation])[0].strip()
            assert f"totemctl {command}" in advice.text, code


def test_every_link_leads_into_the_manual():
    for page, _, anchor in (rule.manual.partition("#") for rule in RULES.values() if rule.manual):
        headings = re.findall(r"(?m)^#+ (.*)", (ROOT / "docs" / page).read_text())
        assert not anchor or anchor in [re.sub(r"[^\w -]", "", each).lower().replace(" ", "-") for each in headings]


def test_consequences_follow_from_known_causes_and_never_from_themselves():
    follows = {}
    for code, rule in RULES.items():
        assert set(rule.follows) <= {*MEASURED, *RULES, *(check.id for check in CHECKS)}, code
        follows.setdefault(code.partition(".")[0], set()).update(rule.follows)
    for name, reached in follows.items():
        for _ in CHECKS:
            reached |= {cause for each in reached for cause in follows.get(each, ())}
        assert name not in reached


def test_every_call_gives_the_facts_that_its_rule_needs():
    checked = set()
    for file in (ROOT / "src/totemd").rglob("*.py"):
        text = file.read_text()
        for call in ast.walk(ast.parse(text)) if "diagnosis.finding import" in text else ():
            name = getattr(call.func, "id", "") if isinstance(call, ast.Call) else ""
            if name not in ("found", "because", "make_finding"):
                continue
            given = {each.arg for each in call.keywords} | {"nodes", "service", "command", "daemon"}
            given |= {"cause"} if name == "because" else set()
            pending = [call.args[name == "because"]]
            for code in pending:
                pending += [code.body, code.orelse] if isinstance(code, ast.IfExp) else []
                if isinstance(code, ast.Constant):
                    needed = {each[0] for each in placeholders(RULES[code.value])}
                    checked.add(code.value)
                    # The caller completes these.
                    assert None in given or needed <= given or code.value in ("key",), (file.name, code.value)
    assert len(checked) > len(RULES) / 2


def test_names_replace_nodes_but_not_the_words_of_users():
    finding = found("files_disk.error", (2,), error="/srv/node 2/db is full", immutable=None)
    assert finding.text({2: "ling"}) == "ling cannot write its replica to disk: /srv/node 2/db is full"


@pytest.mark.parametrize(
    "warning",
    [
        report.options_warning("two_node", (2,)),
        report.device_warning((2,)),
        report.ties_warning((2, 3)),
        report.transport_warning(2, "udp", "knet"),
        report.kept_out_warning(1, (2, 3)),
        report.Difference(3, (2,), in_force=True).warning(),
        *latent_warnings([(1, 2)]),
        *link_warnings(1, (1, 2), [(3, 1)], here=True),
    ],
    ids=lambda warning: warning.kind,
)
def test_warnings_have_a_remedy(warning, parser):
    current = ClusterWarning(warning.kind, warning.nodes, warning.text, warning.problem, warning.remedy)
    assert warning_facts(current) == {"problem": warning.problem, "advice": warning.remedy}
    check_remedy(found("warning", **warning_facts(current)).remedy, parser)


def test_no_rule_names_the_daemons_unit():
    named = re.compile(r"(systemctl \w+|journalctl -u) totemd(?![\w-])")
    assert not [code for code, rule in RULES.items() if named.search(f"{rule.remedy} {rule.command}")]


def test_advice_keeps_a_path_that_looks_like_a_command():
    fault = found("disk.daemon", cause=found("disk.immutable", path="", directory="/systemctl stop totemd"))
    assert fault.advice(None, "corosync").text == (
        "run `chattr -R -i '/systemctl stop totemd'`, then run `systemctl restart corosync` here"
    )
