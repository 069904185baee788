"""Enumerated values: what corosync accepts is accepted here, and means the same."""

import subprocess

import pytest

from totemd.config.directives import SCHEMA
from totemd.errors import ConfigError

FACILITIES = "auth authpriv cron daemon ftp kern lpr mail mark news security syslog user uucp local0 local7 local8"
PRIORITIES = "alert crit debug emerg err error info notice warning warn panic none trace INFO"
CANDIDATES = {"syslog_facility": FACILITIES, "syslog_priority": PRIORITIES, "logfile_priority": PRIORITIES}
OTHER_CANDIDATES = "yes no on off none"
OWN_KEYS = ("direct_token", "qb_ipc")
"""Keys that corosync does not know, and for which it therefore accepts any value."""

REFUSED_ON_PURPOSE = {
    # corosync treats these values as off, and runs unencrypted.
    ("secauth", "yes"),
    ("secauth", "none"),
}


@pytest.mark.corosync
def test_every_value_that_corosync_accepts_is_accepted(load_conf, conf, tmp_path):
    def text(section, key, word):
        line = f"{key}: {word}\n"
        lines = {"logging": "to_syslog: no\n", "system": "sched_rr: no\nmove_to_root_cgroup: no\n", "totem": ""}
        lines[section] += line
        rest = f"logging {{\n{lines['logging']}}}\nsystem {{\n{lines['system']}}}\n"
        return conf(count=1, totem=f"transport: knet\n{lines['totem']}", rest=rest).replace("10.0.0.1", "127.0.0.1")

    def corosync_accepts(content):
        (tmp_path / "c").write_text(content)
        command = ["corosync", "-t", "-f", "-c", str(tmp_path / "c")]
        return subprocess.run(command, capture_output=True, timeout=30, check=False).returncode == 0

    assert corosync_accepts(text("logging", "syslog_facility", "user"))
    refused = set()
    for directive in SCHEMA.directives:
        if not directive.choices or directive.section not in ("totem", "logging", "system"):
            continue
        for word in CANDIDATES.get(directive.key, OTHER_CANDIDATES).split():
            content = text(directive.section, directive.key, word)
            try:
                load_conf(content)
            except ConfigError:
                if directive.key not in OWN_KEYS and corosync_accepts(content):
                    refused.add((directive.key, word))
    assert refused == REFUSED_ON_PURPOSE


@pytest.mark.parametrize(
    ("word", "number"),
    [
        ("cs0", 0),
        ("cs1", 8),
        ("cs7", 56),
        ("af11", 10),
        ("af23", 22),
        ("af41", 34),
        ("af43", 38),
        ("EF", 46),
        ("0x2e", 46),
        ("63", 63),
    ],
)
def test_dscp_by_name(load_conf, conf, word, number):
    loaded = load_conf(conf(totem=f"transport: udpu\nip_dscp: {word}"))
    assert (loaded.transport.dscp, loaded.entries["totem.ip_dscp"].value, loaded.warnings) == (number, number, ())


@pytest.mark.parametrize("word", ["cs8", "af44", "af51", "64", "0x40"])
def test_other_dscp_values_are_refused_with_the_names(load_conf, conf, word):
    with pytest.raises(ConfigError, match="af11 to af43"):
        load_conf(conf(totem=f"transport: udpu\nip_dscp: {word}"))


def test_logging_words_in_other_spellings(load_conf, conf):
    loaded = load_conf(conf(rest="logging {\nsyslog_priority: Error\nlogfile_priority: INFO\nsyslog_facility: ftp\n}"))
    logging = loaded.logging
    assert (logging.level, logging.logfile_level, logging.syslog_facility, loaded.warnings) == (
        "err",
        "info",
        "ftp",
        (),
    )


@pytest.mark.parametrize(("given", "nice"), [(20, 19), (-21, -20)])
def test_a_priority_out_of_range_is_clamped(load_conf, conf, given, nice):
    loaded = load_conf(conf(rest=f"system {{\npriority: {given}\n}}"))
    assert (loaded.system.nice, [warning.key for warning in loaded.warnings]) == (nice, ["system.priority"])


def test_a_join_delay_that_prevents_a_ring_is_warned_of(load_conf, conf):
    assert [each.key for each in load_conf(conf(totem="transport: udpu\nsend_join: 60000")).warnings] == [
        "totem.send_join"
    ]
