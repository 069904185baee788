"""The columns of a table: the ways to run totemd, and the words that describe their settings."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from totemd_bench.plan import BASELINE, BEFORE, MANAGED, Engine

KNET: Final = "knet"
SEQUENCER: Final = "sequencer"
UDP: Final = "udp"

SUBJECTS: Final = {
    "main": (KNET, MANAGED, SEQUENCER, BASELINE),
    "cost": (MANAGED, KNET, SEQUENCER),
    "udp": (UDP, BASELINE),
}
"""What each table can measure, in the order of totemd's columns."""

LEGEND: Final = {
    BASELINE: "knet, encrypted with aes256 and sha256. The token orders.",
    KNET: "totemd with corosync's file: knet, encrypted with aes256 and sha256, and no `direct_token`. "
    "The token orders for libcpg clients.",
    MANAGED: "totemd as `totemctl cluster create` sets it up: encrypted multicast. The sequencer orders, "
    "as for native clients by default: `direct_token: yes` keeps it for libcpg clients.",
    SEQUENCER: "totemd with corosync's file, plus `direct_token: yes`. The sequencer orders.",
    UDP: "totemd with corosync's file: unencrypted udp multicast. The token orders for libcpg clients.",
}

CAPTIONS: Final = {KNET: "totemd with corosync's file", MANAGED: "managed totemd", SEQUENCER: "sequencer on knet"}
"""The subjects' names in a picture, which has no legend beside it."""


def usual(table: str) -> list[str]:
    """Return the subjects that a table has without --subjects."""
    return [name for name in SUBJECTS[table] if name != SEQUENCER]


def engines(table: str, subjects: Sequence[str], builds: Sequence[Engine]) -> list[Engine]:
    """Return an engine for each subject and, for totemd's subjects, each build. Raises ValueError."""
    known = SUBJECTS[table]
    if not subjects or not set(subjects) <= set(known):
        raise ValueError(f"invalid subjects '{','.join(subjects)}': the {table} table has {', '.join(known)}")
    if any(build.cipher for build in builds):
        raise ValueError("--table sets the encryption: remove the prefix from the label of --engine")
    current = [build for build in builds if build.label != BEFORE]
    found = []
    for subject in (name for name in known if name in subjects):
        if subject == BASELINE:
            found.append(Engine(BASELINE, setup=KNET if table == "main" else UDP))
            continue
        for build in builds:
            label = subject if current == [build] else f"{subject}:{build.label}"
            found.append(replace(_set_up(subject, build), label=label))
    return found


def _set_up(subject: str, build: Engine) -> Engine:
    if subject == SEQUENCER:
        return replace(build, setup=KNET, direct_token="yes")
    if subject == MANAGED:
        # The libcpg client stands in for the native ones, so that all columns have the same client.
        return replace(build, setup=MANAGED, direct_token="yes")
    if build.label == BEFORE:
        # Up to 0.5.0 the sequencer was the default for libcpg clients too.
        return replace(build, setup=subject, direct_token="no")
    return replace(build, setup=subject)


def subject_of(label: str) -> str:
    """Return the subject of an engine's label, which is SUBJECT or SUBJECT:BUILD."""
    return label.partition(":")[0]


def earlier_label(label: str) -> str:
    """Return the label of the same subject's earlier build."""
    return f"{subject_of(label)}:{BEFORE}"


def legend(table: str, labels: Sequence[str]) -> str:
    """List the settings of the subjects that were measured."""
    texts = dict(LEGEND)
    if table == UDP:
        texts[BASELINE] = "unencrypted udp multicast. The token orders."
    measured = dict.fromkeys(map(subject_of, labels))
    return "".join(f"- **{name}**: {texts[name]}\n" for name in measured if name in texts)
