"""The `totemctl files` commands that inspect: status, ls, get, old, diff, outcome, locks, verify and log."""

import base64
import os
import sys
from argparse import Namespace
from collections import Counter
from pathlib import Path
from typing import Any, Final

from totemd.admin.files.versions import diff_file, file_at, list_file_versions
from totemd.cli.files.command import connected, reading, store_session
from totemd.cli.files.paths import MOUNTPOINT
from totemd.cli.files.times import format_time
from totemd.cli.files.trees import local_mode, report_unreadable, shut_out_above, write_file, write_tree
from totemd.client import FileEntry, Files, OldVersion, VerifiedCopy
from totemd.client import files as file_requests
from totemd.diagnosis.names import counted
from totemd.errors import printable, printable_lines
from totemd.files.mount.mountpoint import about_local_files
from totemd.naming import abbreviated
from totemd.presentation.render import jsonable
from totemd.presentation.terminal.command import CommandError, print_json
lazy from totemd.diagnosis.health.file_checks import accepts_writes, depends_on
lazy from totemd.diagnosis.health.measure import surveyed

WRITABLE: Final = 0
READ_ONLY: Final = 2

_LETTERS: Final = {"file": "-", "directory": "d", "link": "l"}

_WITNESS_STATES: Final = {
    "ready": "ready; both replicas are up to date, and the files will stay writable if one node fails",
    "alone": "the witness lets this node write without the other node, so new writes may be on this node's disk only",
    "pending": "not ready; the witness has not yet recorded that both replicas are up to date",
}


def status(arguments: Namespace) -> int:
    """Run `totemctl files status`."""
    with connected(arguments) as files:
        found = files.status()
        if found["writable"]:
            found |= _hindrance(files, found)
    if arguments.json:
        print_json(found)
    else:
        print(status_text(found), end="")
        if warning := about_local_files(Path(MOUNTPOINT)):
            print(f"Warning:  {warning}.")
    return WRITABLE if found["writable"] else READ_ONLY


def _hindrance(files: Files, found: dict[str, Any]) -> dict[str, Any]:
    """Return corrections to the status of a store that accepts writes, if too few replicas can store them."""
    store = surveyed(files, found)
    names = {copy.nodeid: copy.name for copy in store.copies}
    if (accepted := accepts_writes(store)).failed:
        return {"writable": False, "reason": "stalled", "text": printable(accepted.text(names))}
    failing = [report.nodeid for report in store.reports if report.cannot_write]
    if depends_on(store, failing):
        hosts = printable(abbreviated([names.get(nodeid, str(nodeid)) for nodeid in failing]))
        return {"text": f"the next write may stall, because the disk is full or failing on {hosts}"}
    return {}


def status_text(found: dict[str, Any]) -> str:
    """Format the output of `totemctl files status`: writability, replicas, space used and locks."""
    here = sum(replica["here"] for replica in found["copies"])
    limits = found["limits"]
    reason = found["text"] or "this replica is not up to date yet"
    state = f"read-only: {reason}"
    if found["writable"]:
        state = f"at risk: {reason}" if found["text"] else "writable"
    lines = [
        f"Files:    {state}",
        f"Version:  {found['version']}",
        f"Replicas: {here} of {len(found['copies'])} present",
        *(
            f"            {replica['name']} ({replica['nodeid']}){'' if replica['here'] else ', absent'}"
            + (", damaged" if replica.get("damaged") else "")
            for replica in found["copies"]
        ),
        f"Entries:  {_format_usage(found['entries'], limits['entries'])}",
        f"Bytes:    {_format_usage(found['bytes'], limits['total_bytes'])}",
        f"Locks:    {found['locks']}",
    ]
    if witness := found.get("witness"):
        lines.append(f"Witness:  {_WITNESS_STATES.get(witness, printable(witness))}")
    if witness == "pending" and len(found["copies"]) != 2:
        lines.append(
            "The witness can only break a tie between exactly two replicas of the shared files: "
            "run totemd-files on both voting nodes."
        )
    if found.get("damaged"):
        lines.append(
            "This node's replica is damaged and has lost writes that it had stored. Until it has fetched them from "
            "another node, it does not count towards the majority of replicas needed for writing."
        )
    if found["behind"]:
        lines.append("This node's replica is still catching up.")
    if found["disk_error"]:
        others = " The other replicas continue." if found["writable"] else ""
        lines.append(f"This node cannot write to its disk: {printable(found['disk_error'])}.{others}")
    return "\n".join(lines) + "\n"


def _format_usage(used: int, limit: int) -> str:
    return f"{used} of {limit}" + (f", {100 * used // limit} %" if used * 10 > limit else "")


def ls(arguments: Namespace) -> int:
    """Run `totemctl files ls`."""
    with reading(arguments) as files:
        entries = files.list(
            arguments.path, whole=arguments.recursive, consistent=arguments.consistent, stale=arguments.stale
        )
    if arguments.json:
        print_json({"entries": entries})
        return 0
    above = arguments.path.rstrip("/") + "/"
    for entry in entries:
        name = printable(entry.path.removeprefix(above))
        name += "/" if entry.kind == "directory" else f" -> {printable(entry.to or '')}" if entry.kind == "link" else ""
        lease = f" (lease {entry.lease})" if entry.lease else ""
        secret = " (secret)" if entry.secret else ""
        print(f"{_long_listing(entry)} {name}{lease}{secret}" if arguments.long else name)
    return 0


def _long_listing(entry: FileEntry | OldVersion) -> str:
    mode = "".join(letter if entry.mode >> 8 - place & 1 else "-" for place, letter in enumerate("rwx" * 3))
    owners = f"{printable(entry.owner):8} {printable(entry.group):8}"
    return f"{_LETTERS[entry.kind]}{mode} {owners} {entry.size:>8} {format_time(entry.mtime_ns)} {entry.version}"


def get(arguments: Namespace) -> int:
    """Run `totemctl files get`."""
    target = None if arguments.file in (None, "-") else Path(arguments.file)
    with reading(arguments) as files:
        if arguments.recursive:
            if target is None:
                raise CommandError("-r requires a destination directory: totemctl files get -r PATH DIRECTORY")
            count, leased, unreadable = write_tree(files, arguments.path, target, consistent=arguments.consistent)
            report_unreadable(unreadable)
            if arguments.json:
                counts = {"files": count, "leased": leased, "unreadable": unreadable}
                print_json({"path": arguments.path, "directory": str(target), **counts})
            elif leased:
                text = f"skipped {counted(leased, 'leased file')}, because a copy would outlive the lease"
                print(f"totemctl: {text}", file=sys.stderr)
            return 1 if unreadable else 0
        entry = file_at(
            files, arguments.path, arguments.version, consistent=arguments.consistent, stale=arguments.stale
        )
        data = entry.data or b""
        if target is not None:
            write_file(target, data, local_mode(entry) & ~shut_out_above(files, entry.path, stale=arguments.stale))
    if arguments.json:
        print_json(_with_content(entry, data))
    elif target is None:
        sys.stdout.flush()
        with os.fdopen(os.dup(sys.stdout.fileno()), "wb") as out:
            out.write(data)
    return 0


def _with_content(entry: FileEntry, data: bytes) -> dict[str, object]:
    """Return a shared file's metadata and content for JSON output. Content that is not UTF-8 is base64-encoded."""
    facts = dict(jsonable(entry))
    try:
        return {**facts, "data": data.decode()}
    except UnicodeDecodeError:
        return {**facts, "data": None, "base64": base64.b64encode(data).decode()}


def old(arguments: Namespace) -> int:
    """Run `totemctl files old`, which lists the older versions of a file or of a directory's contents."""
    with store_session(arguments) as session:
        versions = list_file_versions(session, arguments.path, arguments.stale)
    if arguments.json:
        print_json({"versions": versions})
        return 0
    for one in versions:
        author = f" (by {printable(one.author)})" if one.author else ""
        print(f"until {format_time(one.until_ns)}  {_long_listing(one)} {printable(one.path)}{author}")
    if not versions:
        print(f"This node has no older versions of {printable(arguments.path)}.", file=sys.stderr)
    return 0


def diff(arguments: Namespace) -> int:
    """Run `totemctl files diff`."""
    with store_session(arguments) as session:
        found = diff_file(session, arguments.path, arguments.old_version, arguments.to, arguments.stale)
    if arguments.json:
        print_json(found)
        return 0
    for version, author in ((found.version, found.author), (found.to, found.to_author)):
        print(f"Version {version} by {printable(author) or 'an unknown author'}")
    text = "The file is binary.\n" if found.binary else found.diff or "The contents are equal.\n"
    # Exact bytes for `patch`, but no control characters for a terminal.
    print(printable_lines(text.expandtabs()) if sys.stdout.isatty() else text, end="")
    return 0


_STATES: Final = {
    "done": "The change was applied in version {version} of the shared file system.",
    "refused": "The change was rejected: {code}.",
    "not_done": "The change was not applied, and will not be.",
    "unknown": "This node cannot tell whether the change was applied: it is still in progress, or too old to look up "
    "(several thousand changes ago).",
}


def outcome(arguments: Namespace) -> int:
    """Run `totemctl files outcome`, which shows whether a change that timed out was applied."""
    with connected(arguments) as files:
        found = files.outcome(arguments.name)
    if arguments.json:
        print_json(found)
    else:
        print(_STATES.get(found.state, found.state).format(version=found.version, code=found.code))
    return {"done": 0, "unknown": 4}.get(found.state, 1)


def locks(arguments: Namespace) -> int:
    """Run `totemctl files locks`."""
    with reading(arguments) as files:
        held = files.locks(consistent=arguments.consistent, stale=arguments.stale)
        names = {replica["nodeid"]: replica["name"] for replica in files.status()["copies"]}
    if arguments.json:
        print_json({"locks": held})
        return 0
    for lock in held:
        node = names.get(lock.nodeid, "an absent node")
        waiting = f", {counted(lock.waiting, 'client')} waiting" if lock.waiting else ""
        print(
            f"{printable(lock.name)}: {printable(node)}, token {lock.token}, lease {lock.lease_ms / 1000:g} s{waiting}"
        )
    return 0


def verify(arguments: Namespace) -> int:
    """Run `totemctl files verify`."""
    with connected(arguments) as files:
        replicas = files.verify()
        absent = [replica["name"] for replica in files.status()["copies"] if not replica["here"]]
    seen = Counter((replica.digest, replica.version) for replica in replicas if replica.digest)
    majority = seen.most_common(1)[0][0] if seen else ("", 0)
    equal = len(seen) == 1 and not any(replica.problem for replica in replicas)
    if arguments.json:
        print_json({"equal": equal, "copies": replicas, "away": absent})
        return 0 if equal else 1
    for replica in replicas:
        repaired = f"; corrupt entries repaired: {replica.mended}" if replica.mended else ""
        result = printable(replica.problem or _comparison_text(replica, *majority))
        print(f"{replica.name}: {result}{repaired}")
    if absent:
        print(f"Absent, so not checked: {abbreviated(map(printable, absent))}")
    if any(replica.mended for replica in replicas):
        print("Corruption tends to recur: test the memory and disks of the hosts where shared files were repaired.")
    if not equal:
        print(
            "To rebuild a bad replica, stop totemd-files on the affected node, move the database away, "
            "then start totemd-files again."
        )
    return 0 if equal else 1


def _comparison_text(replica: VerifiedCopy, digest: str, version: int) -> str:
    if replica.digest == digest:
        return "equal"
    return (
        "differs from the majority"
        if replica.version == version
        else "this replica has not caught up with the others yet: run `totemctl files verify` again later"
    )


def log(arguments: Namespace) -> int:
    """Run `totemctl files log`."""
    with connected(arguments) as files:
        if arguments.text:
            files.call(file_requests.say(arguments.text, severity=arguments.severity))
            return 0
        entries = files.log()
        names = {replica["nodeid"]: replica["name"] for replica in files.status()["copies"]}
    if arguments.json:
        print_json({"entries": entries})
        return 0
    for entry in entries:
        node = names.get(entry.nodeid, f"node {entry.nodeid}")
        print(f"{format_time(entry.time_ns)} {printable(node)} {entry.severity}: {printable(entry.text)}")
    return 0
