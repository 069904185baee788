"""totemctl accepts what people type from habit, and says when it ignores a value."""

import json
import re
from argparse import Namespace

import pytest

import manuals
from fake_daemon import NODES, STATUS, FakeDaemon
from totemd.cli import ctl
from totemd.ha.settings import SETTINGS
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.spellings import ALIASES, SHORT_OPTIONS


@pytest.fixture(scope="module")
def parser():
    return ctl.build_parser()


@pytest.fixture(scope="module")
def commands():
    return list(manuals.programs()["totemctl"].walk())


def parse(parser, line):
    return parser.parse_args(line.split())


@pytest.mark.parametrize("command", ALIASES)
def test_an_alias_reaches_its_command(command):
    for alias in ALIASES[command]:
        words = alias.split()
        assert ctl.build_parser(words).find(words).prog == f"totemctl {command}"


@pytest.mark.parametrize(
    "line",
    ["files cat /a /b", "cluster delete sea", "cluster rm sea", "node stop a", "fence add a b", "node remove a -f"],
)
def test_no_harmful_meaning_is_guessed(parser, line):
    with pytest.raises(WrongUsage):
        parse(parser, line)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("files cat /a", "files get /a"),
        ("alerts list --directory /a", "alerts --directory /a"),
        ("history -n 20", "history --limit 20"),
        ("history -fn20", "history --follow --limit 20"),
        ("service stop web --change-id k", "--change-id k service stop web"),
        ("service --change-id=k stop web", "--change-id k service stop web"),
        ("lock a --change-id k -- true", "--change-id k lock a --wait 0 -- true"),
        ("why --co /a", "why --config /a"),
        ("--ch k status", "--change-id k status"),
    ],
)
def test_two_lines_mean_the_same(parser, typed, meant):
    assert parse(parser, typed) == parse(parser, meant)


@pytest.mark.parametrize(
    ("line", "candidates"),
    [("why --c /a", ("--config", "--change-id")), ("service set a --sta 5", ("--startup-time", "--stall-timeout"))],
)
def test_an_ambiguous_abbreviation_is_an_error_that_names_the_options(parser, line, candidates):
    with pytest.raises(WrongUsage, match="ambiguous option") as refused:
        parse(parser, line)
    assert all(option in str(refused.value) for option in candidates)


@pytest.mark.parametrize("group", ["", "cluster", "node"])
def test_help_and_usage_errors_list_the_commands_without_their_aliases(commands, group, capsys):
    (found,) = (command for command in commands if list(command.words[1:]) == group.split())
    expected = sorted(child.words[-1] for child in found.children)
    with pytest.raises(SystemExit):
        ctl.main([*group.split(), "--help", "node"])
    assert sorted(re.findall(r"(?m)^    ([a-z-]+)", capsys.readouterr().out)) == expected
    assert ctl.main([*group.split(), "nonsense", "node"]) == 64
    assert sorted(re.findall(r"'([a-z-]+)'", capsys.readouterr().err.partition("choose from")[2])) == expected


def test_every_command_has_the_global_options_and_the_short_forms(commands):
    for command in commands:
        options = command.parser._option_string_actions
        assert {"--change-id", "--json"} <= options.keys(), command.words
        for option in SHORT_OPTIONS.keys() & options.keys():
            assert options[SHORT_OPTIONS[option]] is options[option], command.words


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("help", ""),
        ("help help", ""),
        ("--json help status", "status"),
        ("status help", "status"),
        ("node help", "node"),
        ("help node list", "cluster nodes"),
        ("cluster help config set", "cluster config set"),
        ("cluster config help set", "cluster config set"),
        ("cluster leave help", "cluster leave"),
        ("help lock a -- true", "lock"),
    ],
)
def test_help_is_a_word_at_every_level(parser, line, command, capsys):
    with pytest.raises(SystemExit) as ended:
        parse(ctl.build_parser(line.split()), line)
    assert ended.value.code == 0
    assert capsys.readouterr().out == parser.find(command.split()).format_help()


@pytest.mark.parametrize("line", ["service stop web help", "files mv /a /b help", "lock a --wait 1 help -- true"])
def test_a_surplus_name_is_an_error_even_if_it_is_help(parser, line):
    with pytest.raises(WrongUsage, match="unrecognized arguments: help"):
        parse(parser, line)


def test_an_alias_prints_its_error_where_its_command_does(capsys):
    assert ctl.main(["--json", "cluster", "config", "set"]) == 64
    expected = capsys.readouterr()
    assert ctl.main(["--json", "config", "set"]) == 64
    assert capsys.readouterr() == expected


def test_help_names_an_unknown_command(parser):
    with pytest.raises(WrongUsage, match=r"no command 'reboot' \(see totemctl node --help"):
        parse(parser, "help node reboot")


def test_names_and_the_words_of_other_programs_are_left_alone(parser):
    assert parse(parser, "service status help").name == "help"
    arguments = parse(parser, "lock a -- git help --change-id k")
    assert arguments.command[-4:] == ["git", "help", "--change-id", "k"]
    assert arguments.change_id is None


@pytest.mark.parametrize(
    ("line", "option"),
    [
        ("service add a --interface eth0 --interface eth1", "--interface"),
        ("service set a --interface=eth0 --inter eth1", "--interface"),
        ("history -n 100 --limit 2", "--limit"),
        ("web serve --port 1 --port 2", "--port"),
        ("--change-id a status --change-id b", "--change-id"),
        ("lock --wait 1 a --wait 2 -- true", "--wait"),
        ("service add a --unit a --unit b --prefer a --prefer b --force --force --grace 60 --grace 1m", ""),
        ("--socket a files --socket b ls", ""),
    ],
)
def test_a_replaced_value_is_noticed(parser, line, option):
    warning = f"totemctl: warning: {option} takes one value, so only the last {option} is used\n"
    assert parser.read(line.split(), Namespace()) == (warning if option else "")


@pytest.mark.realtime
def test_the_last_value_is_used_and_an_error_stays_json(tmp_path, capsys):
    with FakeDaemon(tmp_path / "daemon") as daemon:
        daemon.on("status", STATUS)
        daemon.on("nodes", NODES)
        sockets = [f"--socket={tmp_path}/none", f"--socket={daemon.path}"]
        for form in ([], ["--json"]):
            assert ctl.main(["nodes", *sockets, *form]) == 0
            assert capsys.readouterr().err.count("only the last --socket") == 1
        assert ctl.main(["nodes", "--json", *reversed(sockets)]) == 1
        assert json.loads(capsys.readouterr().err)["code"] == 1


@pytest.mark.parametrize("command", ["add", "set"])
def test_the_settings_of_a_service_stand_under_headings(parser, command):
    paragraphs = parser.find(["service", command]).format_help().split("\n\n")
    sections = {paragraph.partition(":")[0]: paragraph for paragraph in paragraphs}
    for setting in SETTINGS:
        assert f"\n  --{setting.option}" in sections[setting.group.lower() or "units, addresses and checks"]
