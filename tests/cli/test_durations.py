"""Every time that a person enters takes the same units, and a plain number keeps its own."""

import argparse
import re
from itertools import product

import msgspec
import pytest
import trio
from starlette.requests import Request

from totemd.admin import catalogue
from totemd.cli import ctl, daemon, files_daemon
from totemd.cli.files.times import parse_time
from totemd.config.directives import SCHEMA, TIME_UNITS
from totemd.durations import Duration, parse_duration, unit_of
from totemd.ha.runner import command
from totemd.ha.settings import SETTINGS, Kind
from totemd.managed.editing.settings import as_written
from totemd.web.api.arguments import read_arguments, with_units
from totemd.web.api.server import OPERATIONS
from totemd.web.fields import argument_field, service_fields

# A new number must be a duration, or be listed here: counts, ids and points in time.
COUNTS = {
    "Last-Event-ID", "allow", "at_ns", "check_failures", "count", "entries", "file_bytes", "if_version", "jobs",
    "limit", "link", "mcast_port", "mode", "node", "node_id", "nodeid", "number", "old_version", "port", "prefer",
    "seed", "seeds", "since", "to", "token", "tokens_above", "total_bytes", "until", "uses", "value", "version",
    "votes", "memory_mib", "migration_bandwidth_mbit", "depth", "lines",
}  # fmt: skip
ABOUT_TIME = re.compile(r"seconds|timeout|interval|duration|^time$|\bttl\b|\bwait\b|_m?s$", re.IGNORECASE)


def options(parser):
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for each in action.choices.values():
                yield from options(each)
        elif action.nargs != 0:
            yield parser.prog, action


def converted(action, text):
    try:
        return (action.type or str)(text)
    except argparse.ArgumentTypeError, ValueError:
        return None


def test_every_numeric_option_of_every_program_is_a_count_or_takes_units():
    programs = ctl.build_parser(), daemon._parser(), files_daemon._parser(), command.build_parser()
    times, others = 0, set()
    for program, action in (each for parser in programs for each in options(parser)):
        if isinstance(action.type, Duration):
            times += 1
            wanted = 30_000 if action.dest.endswith("_ms") else 30
            texts = str(wanted), "30s", "0.5m", "29s1000ms"
            assert {converted(action, text) for text in texts} == {wanted}, (program, action.dest)
        elif action.type is not parse_time:
            assert not any(map(ABOUT_TIME.search, (action.dest, str(action.metavar)))), (program, action.dest)
            if any(isinstance(converted(action, text), int | float) for text in ("1", "30", "5000")):
                others.add(action.dest)
    assert times > 50
    assert not others - COUNTS, " ".join(sorted(others - COUNTS))


def test_every_numeric_field_of_the_api_is_a_count_or_takes_units():
    others = set()
    for parameter in (each for operation in OPERATIONS for each in operation.parameters):
        is_json = parameter.location == "body" and parameter.type is not bytes
        for field in msgspec.structs.fields(parameter.type) if is_json else [parameter]:
            if unit_of(field.name):
                value = msgspec.convert(with_units(field.name, "0.5m"), field.type)
                assert value == (30_000 if field.name.endswith("_ms") else 30)
            elif re.search(r"\b(int|float)\b", str(field.type)):
                others.add(field.name)
    assert not others - COUNTS, " ".join(sorted(others - COUNTS))


def test_a_request_has_units_in_its_query_and_its_body():
    async def receive():
        return {"type": "http.request", "body": b'{"watchdog_s": "1m", "grace_s": "500ms", "stop_s": 7}'}

    (operation,) = (each for each in OPERATIONS if (each.method, each.path) == ("PUT", "/services/{name}"))
    scope = {"type": "http", "raw_path": b"/", "query_string": b"wait_s=1m", "headers": []}
    given = trio.run(read_arguments, operation, Request(scope | {"path_params": {"name": "a"}}, receive))
    assert (given["wait_s"], given["body"].watchdog_s, given["body"].grace_s, given["body"].stop_s) == (60, 60, 0.5, 7)


def test_the_console_has_no_number_box_for_a_time():
    arguments = [each for operation in catalogue.operations() for each in operation.arguments if not each.field.local]
    fields = [argument_field(each, "body") for each in arguments if "Seconds" in each.field.label]
    assert {field["kind"] for field in fields} == {"duration"}
    assert {field["name"] for field in service_fields(None, {}) if field["kind"] == "number"} <= COUNTS
    assert all(unit_of(setting.key) for setting in SETTINGS if setting.kind is Kind.TIME)


def test_config_set_writes_the_plain_number_that_corosync_reads():
    for each in SCHEMA.directives:
        key = f"{each.section}.{each.key}"
        assert as_written(key, "5") == "5"
        if each.maximum and re.search(r"\d m?s\b|(timeout|interval|_us)$", f"{each.default} {each.key}"):
            assert key in TIME_UNITS
        wanted = {"s": "90", "ms": "90000", "us": "90000000", None: "1m30s"}[TIME_UNITS.get(key)]
        assert as_written(key, "1m30s") == wanted


def test_parts_add_up():
    for weeks, hours, minutes, ms, gap in product((0, 2), (0, 1, 36), (0, 30), (0, 1, 500), ("", " ", "\xa0")):
        text = gap.join(map(str, (weeks, "w", hours, "Hours", minutes, "min", ms, "ms")))
        assert parse_duration(text, "ms") == ((weeks * 168 + hours) * 60 + minutes) * 60_000 + ms
    assert [parse_duration(text) for text in ("1.1h", ".5", "5.", "0")] == [3960, 0.5, 5, 0]


def test_unclear_times_are_refused():
    for text in ("", "s", ".", "-1", "1h30", "1,500", "1M", "1 000", "30m1h", "1s1s", "nan", "1e3", "9" * 5000):
        assert parse_duration(text) is None, text
    with pytest.raises(ValueError, match="1 to 60 whole seconds"):
        Duration(60, 1, whole=True)("1500ms")
