"""The JSON form of a run: host, options and every round."""

import json
import os
import platform
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from totemd_bench.figures import medians
from totemd_bench.plan import BEFORE, ETCD, Engine, Options
from totemd_bench.report import ratios, rows
from totemd_bench.stage import describe_python
from totemd_bench.subjects import earlier_label
from totemd_bench.suite import Key, Outcome, Results

FORMAT = 1

SHARED_OPTIONS = ("table", "token_ms", "silence_ms", "links", "scheduling", "client_scheduling")
SHARED_HOST = ("processors", "model", "kernel", "corosync")
"""A report states these once, so runs that differ in them cannot be merged."""


def machine(options: Options) -> dict[str, Any]:
    """Describe the host and software versions. Raises RingError if an interpreter cannot run totemd."""
    return {
        "processors": os.cpu_count(),
        "model": _processor_model(),
        "kernel": platform.release(),
        "corosync": _first_line(["corosync", "-v"]),
        "etcd": _first_line(["etcd", "--version"]),
        "engines": {engine.label: _totemd(engine) for engine in options.engines if engine.python},
        "driver_python": sys.version.split()[0],
    }


def _totemd(engine: Engine) -> dict[str, str]:
    found = describe_python(engine.python)
    if engine.commit:
        return found | {"commit": engine.commit}
    describe = ["git", "-C", str(Path(found["totemd"]).parent), "describe", "--always", "--dirty", "--abbrev=12"]
    return found | {"commit": _first_line(describe)}


def _processor_model() -> str:
    found = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return found[1] if found else platform.machine()


def _first_line(argv: Sequence[str]) -> str:
    try:
        lines = subprocess.run(argv, capture_output=True, text=True, check=False).stdout.splitlines()
    except OSError:
        return "unknown"
    return lines[0] if lines else "unknown"


def options_record(options: Options) -> dict[str, Any]:
    """Serialize the options."""
    record = asdict(options)
    record["cells"] = [cell.name for cell in options.cells]
    record["scheduling"] = "rr" if record.pop("real_time") else "other"
    priority = record.pop("client_priority")
    record["client_scheduling"] = f"rr {priority}" if priority else "other"
    return record


def to_json(results: Results, where: dict[str, Any], asked: dict[str, Any]) -> dict[str, Any]:
    """Serialize a whole run."""
    # The report's targets do not apply to a table, whose ratios appear next to the medians.
    judged = [] if asked.get("table") else rows(results)
    return {
        "format": FORMAT,
        "date": time.strftime("%Y-%m-%d %H:%M:%S %z", time.localtime(results.began)),
        "began": results.began,
        "took_s": round(results.took_s, 1),
        "interrupted": results.interrupted,
        "machine": where,
        "options": asked,
        "results": [
            {
                **asdict(key),
                "rounds": [{"failed": one} if isinstance(one, str) else one for one in outcomes],
                "medians": medians(results.figures(key)),
                "ratios": ratios(results, key),
            }
            for key, outcomes in results.rounds.items()
        ],
        "rows": [{**asdict(row), "target": str(row.target or ""), "verdict": row.verdict} for row in judged],
        "notes": results.notes,
    }


def write(file: Path, record: dict[str, Any]) -> None:
    """Replace `file` atomically with a serialized run."""
    file.parent.mkdir(parents=True, exist_ok=True)
    draft = file.with_name(f"{file.name}.new")
    draft.write_text(json.dumps(record, indent=1) + "\n")
    draft.replace(file)


def read(file: Path) -> dict[str, Any]:
    """Read a serialized run. Raises OSError, or ValueError for an unsupported format."""
    try:
        record = json.loads(file.read_text())
    except ValueError as error:
        raise ValueError(f"{file} is not JSON: {error}") from None
    if not isinstance(record, dict) or record.get("format") != FORMAT:
        raise ValueError(f"{file} is not a run of format {FORMAT}")
    return record


def from_json(record: dict[str, Any]) -> Results:
    """Load a run's results."""
    results = Results(
        notes=record["notes"], began=record["began"], took_s=record["took_s"], interrupted=record["interrupted"]
    )
    for one in record["results"]:
        outcomes: list[Outcome] = [found.get("failed", found) for found in one["rounds"]]
        results.rounds[_key(one)] = outcomes
    return results


def merged(runs: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Combine runs into one. A measurement that several have comes from the latest. Raises ValueError."""
    if len(runs) == 1:
        return runs[0]
    for section, names in (("options", SHARED_OPTIONS), ("machine", SHARED_HOST)):
        for name in names:
            if len({run[section].get(name) for run in runs}) > 1:
                raise ValueError(f"the runs differ in {name}")
    used = _still_current(runs) or list(runs)
    first = used[0]
    least = {name: min(run["options"][name] for run in used) for name in ("seconds", "samples")}
    return first | {
        "runs": len(used),
        "took_s": sum(run["took_s"] for run in used),
        "interrupted": any(run["interrupted"] for run in used),
        "machine": first["machine"] | {"engines": _builds(used)},
        "options": first["options"] | least,
        "results": [one for run in used for one in run["results"]],
        "notes": [note for run in used for note in run["notes"]],
    }


def without_earlier(run: dict[str, Any]) -> dict[str, Any]:
    """Return a table's run as if the earlier build had not taken part."""
    suffix = f":{BEFORE}"
    engines = {label: build for label, build in run["machine"]["engines"].items() if not label.endswith(suffix)}
    return run | {
        "machine": run["machine"] | {"engines": engines},
        "results": [one for one in run["results"] if not one["engine"].endswith(suffix)],
        # A note about a ring begins with its engine's label.
        "notes": [note for note in run["notes"] if not note.partition(",")[0].endswith(suffix)],
    }


def _still_current(runs: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Remove what a later run has measured again. Return the runs that keep a result, the oldest first."""
    taken: set[Key] = set()
    kept = []
    for run in sorted(runs, key=lambda run: run["began"], reverse=True):
        results = [one for one in run["results"] if _key(one) not in taken]
        for key in map(_key, run["results"]):
            # An earlier build is comparable only within its own run.
            taken |= {key, replace(key, engine=earlier_label(key.engine))}
        if results:
            kept.append(run | {"results": results})
    return kept[::-1]


def _builds(runs: Sequence[dict[str, Any]]) -> dict[str, dict[str, str]]:
    """Describe each engine, naming all values where the runs differ."""
    described: dict[str, list[dict[str, str]]] = {}
    for run in runs:
        for label, build in run["machine"]["engines"].items():
            described.setdefault(label, []).append(build)
    return {
        label: {name: " and ".join(dict.fromkeys(build[name] for build in builds)) for name in builds[0]}
        for label, builds in described.items()
    }


def _key(result: dict[str, Any]) -> Key:
    return Key(result["cell"], result["nodes"], result["engine"], result["client"])


def about(record: dict[str, Any]) -> list[str]:
    """Sentences that say where and how a run was made."""
    where, asked = record["machine"], record["options"]
    engines = "; ".join(
        f"{label} {engine['commit']} (Python {engine['python']}, {engine['compiled_modules']} compiled modules)"
        for label, engine in where["engines"].items()
    )
    etcd = f"{where['etcd']}; " if any(one["label"] == ETCD.label for one in asked.get("engines", ())) else ""
    clients = ", ".join(asked["clients"])
    token = f"{asked['token_ms']} ms" if asked["token_ms"] else "corosync's default, which grows with the nodes"
    interrupted = ", interrupted" if record["interrupted"] else ""
    machine = f"{where['processors']} processors ({where['model']}), Linux {where['kernel']}"
    runs = f" in {record['runs']} runs" if record.get("runs", 1) > 1 else ""
    when = f"{record['date']}, {record['took_s'] / 60:.0f} minutes{runs}{interrupted}"
    scheduling = f"scheduling: daemons {asked['scheduling']}, clients {asked['client_scheduling']}"
    rounds = f"{asked['rounds']} rounds in turns, {asked['seconds']:g} s of sending each; clients: {clients}"
    timers = f"token timeout: {token}"
    if asked.get("table"):
        rounds = f"A figure is the median of its rounds, each with at least {asked['seconds']:g} s of sending"
        silence = f"`silence: {asked['silence_ms']}`" if asked["silence_ms"] is not None else "no `silence`"
        timers = f"unless a row names other timers, totemd has {silence}, and the token timeout is {token}"
    return [
        f"{when}. {machine}; all nodes of a ring share them.",
        f"{where['corosync']}; {etcd}{engines}.",
        f"{rounds}; {scheduling}; {timers}.",
    ]
