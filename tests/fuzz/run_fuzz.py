"""Coverage-guided fuzzing. Run `make fuzz SECONDS=60` or, for more options:

    python tests/fuzz/run_fuzz.py [--seconds N] [--jobs N] [--keep] [target ...]

The time is divided among the targets. A failing input is written to tests/fuzz/crashes and its traceback is shown.
After fixing the cause, move it to tests/fuzz/corpus/<target> under a descriptive name. With --keep, inputs that reached
new code are minimised and added to the corpus. The exit status is 0, 1 for findings, or 2 if nothing could be fuzzed.
"""

import argparse
import os
import re
import shlex
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Final, NoReturn

import libfuzzer

HERE: Final = Path(__file__).resolve().parent
ROOT: Final = HERE.parents[1]
CRASHES: Final = HERE / "crashes"
CORPUS: Final = HERE / "corpus"
WATCHED: Final = (f"{ROOT}/src/", f"{ROOT}/protocol/")

MEMORY_MB_MAX: Final = 512
INPUT_TIMEOUT_S: Final = 20
KEPT_SIZE_MAX: Final = 600
"""The largest input, in bytes, that --keep adds to the corpus. Large inputs rarely add unique coverage."""
KEPT_BYTES_MAX: Final = 20_000
"""The corpus size limit per target."""
LONGEST: Final = {"config": 4096, "capture": 4096, "ring_packet": 4096, "session": 2048, "library_requests": 4096}
LONGEST_USUAL: Final = 1600
WEIGHTS: Final = {
    "node_member": 4,
    "node_representative": 4,
    "session": 3,
    "library_requests": 3,
    "config": 2,
    "knet_node": 2,
}
"""Share of the time relative to a decoder. These targets are slow: an execution runs a whole node."""


@dataclass
class Result:
    """The result of fuzzing one target."""

    target: str
    executions: int
    features: int
    """libFuzzer's measure of coverage: branches, and classes of how often an input takes them."""
    seconds: float
    output: str
    failed: bool


def main(arguments: Sequence[str] | None = None) -> int:
    if sys.argv[1:2] == ["--one"]:
        _fuzz_here(sys.argv[2], sys.argv[3:])
    options = _parser().parse_args(arguments)
    try:
        libfuzzer.load()
    except libfuzzer.NotInstalled as problem:
        print(problem, file=sys.stderr)
        return 2
    known = _load()
    unknown = [name for name in options.targets if name not in known]
    if unknown:
        print(f"unknown target {unknown[0]}; known are {', '.join(known)}", file=sys.stderr)
        return 2
    targets = sorted(options.targets or known, key=_weight, reverse=True)
    share_s = options.seconds * min(options.jobs, len(targets)) / sum(map(_weight, targets))
    seconds = [max(1, round(share_s * _weight(target))) for target in targets]
    # Forked workers inherit the imports.
    with ProcessPoolExecutor(options.jobs, get_context("fork")) as pool:
        results = list(pool.map(partial(_fuzz, keep=options.keep), targets, seconds))
    _report(results)
    return 1 if any(result.failed for result in results) else 0


def _load() -> Mapping[str, Callable[[bytes], None]]:
    sys.path.insert(0, str(HERE.parent / "lab"))
    from fuzz_targets import TARGETS

    return TARGETS


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("targets", nargs="*", help="default: all")
    parser.add_argument("--seconds", type=int, default=60, help="for all targets together (default 60)")
    parser.add_argument("--jobs", type=int, default=2, help="targets at a time (default 2)")
    parser.add_argument("--keep", action="store_true", help="take new coverage into tests/fuzz/corpus")
    return parser


def _weight(target: str) -> int:
    return WEIGHTS.get(target, 1)


def _fuzz(target: str, seconds: int, *, keep: bool) -> Result:
    """Fuzz one target in a process of its own."""
    from fuzz_seeds import seeds_of

    CRASHES.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        found, seeds, minimal = (Path(scratch) / name for name in ("found", "seeds", "minimal"))
        for directory in (found, seeds, minimal):
            directory.mkdir()
        for number, data in enumerate(seeds_of(target).values()):
            (seeds / f"{number}").write_bytes(data)
        kept = CORPUS / target
        known = [str(directory) for directory in (kept, seeds) if directory.is_dir()]
        begin = time.monotonic()
        flags = [f"-max_total_time={seconds}", f"-max_len={LONGEST.get(target, LONGEST_USUAL)}"]
        again = _executable(target, Path(scratch) / "again")
        status, output = _libfuzzer(target, again, [*flags, str(found), *known], seconds + 120)
        result = _result(target, status, output, time.monotonic() - begin)
        if keep and not result.failed:
            _libfuzzer(target, again, ["-merge=1", str(minimal), *known, str(found)], 600)
            _take_over(minimal, kept, {path.read_bytes() for path in seeds.iterdir()})
    return result


def _executable(target: str, path: Path) -> Path:
    """Write an executable that fuzzes `target`, because libFuzzer re-executes itself for some tasks."""
    words = (sys.executable, __file__, "--one", target, str(path))
    path.write_text(f'#!/bin/sh\nexec {" ".join(map(shlex.quote, words))} "$@"\n')
    path.chmod(0o755)
    return path


def _libfuzzer(target: str, again: Path, arguments: list[str], patience_s: int) -> tuple[int, str]:
    """Run libFuzzer in a fork, because it exits the process. Return its exit status and output."""
    flags = [
        f"-artifact_prefix={CRASHES}/{target}-",
        f"-rss_limit_mb={MEMORY_MB_MAX}",
        f"-timeout={INPUT_TIMEOUT_S}",
        "-print_final_stats=1",
    ]
    with tempfile.TemporaryFile() as output:
        process = get_context("fork").Process(
            target=_fork, args=(output.fileno(), target, [str(again), *flags, *arguments])
        )
        process.start()
        process.join(patience_s)
        if process.is_alive():
            process.kill()
            process.join()
        output.seek(0)
        return process.exitcode or 0, output.read().decode(errors="replace")


def _fork(output: int, target: str, arguments: list[str]) -> NoReturn:
    os.chdir(ROOT)
    for number in (1, 2):
        os.dup2(output, number)
    _fuzz_here(target, arguments)


def _result(target: str, status: int, output: str, seconds: float) -> Result:
    def last(pattern: str) -> int:
        numbers = re.findall(pattern, output)
        return int(numbers[-1]) if numbers else 0

    executions = last(r"stat::number_of_executed_units: (\d+)") or last(r"#(\d+)")
    return Result(target, executions, last(r"ft: (\d+)"), seconds, output, status != 0)


def _take_over(minimal: Path, kept: Path, seeds: set[bytes]) -> None:
    """Add the smallest new inputs to the corpus, up to the target's limit. Keep named regression inputs."""
    kept.mkdir(parents=True, exist_ok=True)
    for path in kept.iterdir():
        if not path.name.startswith("regression-"):
            path.unlink()
    room = KEPT_BYTES_MAX - sum(path.stat().st_size for path in kept.iterdir())
    for path in sorted(minimal.iterdir(), key=lambda path: (path.stat().st_size, path.name)):
        data = path.read_bytes()
        if data in seeds or len(data) > KEPT_SIZE_MAX:
            continue
        room -= len(data)
        if room < 0:
            break
        (kept / path.name[:12]).write_bytes(data)


def _report(results: list[Result]) -> None:
    for result in results:
        if result.failed:
            print(f"--- {result.target} ---\n{result.output[-6000:]}\n")
    print(f"{'target':20} {'executions':>10} {'features':>8} {'seconds':>8}")
    for result in results:
        verdict = "  FOUND SOMETHING" if result.failed else ""
        print(f"{result.target:20} {result.executions:10} {result.features:8} {result.seconds:8.1f}{verdict}")
    print(f"{sum(result.executions for result in results)} executions")


def _fuzz_here(target: str, arguments: list[str]) -> NoReturn:
    """The entry point of `_executable`'s program. `arguments` are its name and libFuzzer's arguments."""
    libfuzzer.fuzz(_load()[target], WATCHED, arguments)


if __name__ == "__main__":
    sys.exit(main())
