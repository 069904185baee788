"""Compiles the performance-critical modules with mypyc and the C compiler. Usage: compiling.py DIRECTORY | --check.

The extension modules are written to DIRECTORY, laid out like site-packages. On failure, the last line of standard error
gives the reason. --check only tests whether the C compiler can build a Python extension.

mypyc gets a copy of the source, rewritten by record_expansion.py. If TOTEMD_COMPILE_CACHE names a directory, extensions
and object files are kept there, and reused while their sources and the tools stay the same.
"""

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import distribution, distributions
from itertools import takewhile
from pathlib import Path
from typing import Final

lazy from mypyc.build import mypycify
lazy from setuptools import Extension

from compile_cache import Cache, digest, digest_files
from import_closure import import_closure
from record_expansion import CannotExpand, expand_records

SOURCE: Final = "src"
HOT: Final = (
    "ids.py",
    "limits.py",
    "packed.py",
    "wire/{cpg,echo,epochs,groups,hearing,heartbeat,member_records,packets,sequencing,service}.py",
    "totem/*.py",
    "totem/{detector,membership,ordering,sequencing}/*.py",
    "groups/*.py",
    "sync/engine.py",
    "host/resources.py",
    "knet/*.py",
    "seal/{datagram,handshake,seal,window}.py",
    "services/base.py",
    "services/cpg/*.py",
    "ipc/native/{arguments,backlog,client,events,frames,group_requests,outbox,ports,services,session,subscriptions}.py",
    "ipc/libqb/{api,codec,counters,cpg,cpg_messages,handling,ring,session,sessions}.py",
    "daemon/{batching,clock,driver,emitter,stalls,syscalls}.py",
    "daemon/net/{knet,knet_transport,receiver,segments,sender,transport}.py",
    "daemon/clients/{native,output,qb_connection,qb_datagrams,qb_dispatcher,qb_memory}.py",
    "node/{context,held_effects,host,keys,node,registry,timers,unicast,upcalls}.py",
    "node/links/{arrival,encryption,envelope,gate,knet_links,networks}.py",
    "files/core/{effects,entry,fragments,leases,locks,messages,operation_bytes,pending,replica,round,state,tree}.py",
    "files/store/{arguments,change_times,daemon,disk,disk_worker,journal,kernel_writes,readiness,store}.py",
    "files/core/{kept_marks,leased_files,marked_groups,marks,migrations,rewrites,round_starts,secrecy}.py",
    "files/core/reads/{committed,waiting}.py",
    "files/core/writes/{collecting,commits,portions,progress,removal,turns}.py",
    "files/store/{stamps,unwritten,watching}.py",
    "files/store/reads/subtrees.py",
    "files/store/secrets/preview.py",
    "files/mount/{callers,calls,entries,files,inodes,operations,owners,requests,rescue,snapshots,threads,wire}.py",
    "client/protocol.py",
)
"""The modules to compile: those that handle each message, token or replicated file write. Others would gain nothing.

None may define an exception: compiled ones lack `__dict__` and weak references, and so do their plain subclasses.
A module that subclasses a compiled class must be compiled too.
"""

IN_C: Final = ("daemon/_syscalls.c",)
"""The sources of the extension modules that are written directly in C."""

EFFORT: Final = "1"
"""gcc's optimization level. Level 3 gave no measurable speedup and takes 50 % longer to compile."""

COMPILER_KB: Final = 300_000
"""The estimated peak memory of one compiler process, in KiB."""

SHARED_HEADER_MIN: Final = 10
"""Headers are precompiled when at least this many sources start with them."""

LICENSE: Final = "totemd/mypyc-LICENSE.txt"
"""The output path for the license of mypyc's runtime code, which is linked into the extension modules."""

CACHE: Final = "TOTEMD_COMPILE_CACHE"
"""The environment variable that names the cache's directory."""

COMPILER_PROGRAMS: Final = ("cc1", "as", "ld")
"""The programs that the C compiler may run. They can be replaced without a change to its version."""


class CannotCompile(Exception):
    """Compilation is impossible or has failed. The message gives a short reason."""


def c_compiler() -> list[str]:
    """Return the C compiler command, with the include path for this Python's headers."""
    named = os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    return [*shlex.split(named), f"-I{sysconfig.get_path('include')}"]


def check_compiler() -> None:
    """Raise CannotCompile if this host cannot build a Python extension. This fails fast, before the slow mypyc run."""
    command = [*c_compiler(), "-x", "c", "-", "-shared", "-fPIC", "-o"]
    with tempfile.TemporaryDirectory() as scratch:
        try:
            done = subprocess.run(
                [*command, f"{scratch}/empty.so"],
                input="#include <Python.h>\n",
                capture_output=True,
                text=True,
                check=False,
            )
        except OSError:
            raise CannotCompile(f"there is no C compiler ({command[0]})") from None
    if "Python.h" in done.stderr:
        raise CannotCompile("there are no headers of Python (Python.h)")
    if done.returncode:
        raise CannotCompile(f"the C compiler ({command[0]}) fails")


def compile_hot_modules(root: Path, into: Path, cache: Cache) -> None:
    """Put the extension modules into the directory `into`. Raise CannotCompile on failure."""
    with tempfile.TemporaryDirectory(prefix="totemd-mypyc-") as name:
        scratch = Path(name)
        modules = _copy_sources(root, scratch)
        tools = digest(_describe_python(), _describe_compiler(scratch), Path(__file__).read_bytes())
        key = digest(tools, digest_files(scratch, filter(Path.is_file, scratch.rglob("*"))))
        if cache.fetch(key, into):
            return
        with cache.writing():
            # Another build may have compiled the same while this one waited.
            if cache.fetch(key, into):
                return
            extensions = _write_c(scratch, modules) + _written_in_c(scratch / SOURCE / "totemd")
            _compile_c(extensions, scratch, tools, cache)
            with ThreadPoolExecutor(_workers()) as workers:
                libraries = list(workers.map(_link, extensions, [into] * len(extensions)))
            _copy_license(into / LICENSE)
            cache.store(key, into, [*libraries, into / LICENSE])


def _copy_sources(root: Path, scratch: Path) -> list[Path]:
    """Copy what the extensions are built from to `scratch`, and return the hot modules there, expanded.

    The build reads no other file of totemd, so the cache's key cannot miss one.
    """
    package = root / SOURCE / "totemd"
    hot = hot_modules(package)
    # The expansion adds an import of record.py.
    imported = import_closure(root / SOURCE, [*hot, package / "record.py"])
    for file in [*imported, *(package / name for name in IN_C)]:
        copy = scratch / file.relative_to(root)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, copy)
    shutil.copyfile(root / "packaging/source_paths.c", scratch / "source_paths.c")
    modules = [scratch / file.relative_to(root) for file in hot]
    for module in modules:
        try:
            module.write_text(expand_records(module.read_text()))
        except CannotExpand as error:
            raise CannotCompile(f"{module.relative_to(scratch)}: {error}") from None
    return modules


def _describe_python() -> str:
    """Return a digest of this Python, its build settings and headers, and its packages, such as mypy."""
    include = Path(sysconfig.get_path("include"))
    settings = sysconfig.get_config_vars("CFLAGS", "CCSHARED", "LDSHARED", "EXT_SUFFIX")
    packages = sorted({f"{package.name} {package.version}" for package in distributions()})
    variables = sorted(f"{name}={value}" for name, value in os.environ.items() if name.startswith("MYPYC_"))
    return digest(sys.version, digest_files(include, include.rglob("*.h")), *settings, *packages, *variables)


def _describe_compiler(scratch: Path) -> str:
    """Return a digest of the C compiler, the user's flags and the system's headers."""
    compiler = [*c_compiler(), *shlex.split(os.environ.get("CFLAGS", ""))]
    parts: list[str | bytes] = [*compiler, _run(*compiler, "--version")]
    parts += [os.environ.get(name, "") for name in ("LIBRARY_PATH", "LD_RUN_PATH")]
    names = [_run(*compiler, f"-print-prog-name={name}").strip() for name in COMPILER_PROGRAMS]
    for name in [compiler[0], *map(os.fsdecode, names)]:
        if program := shutil.which(name):
            parts.append(Path(program).read_bytes())
    # With all macros, the preprocessor's output also shows the C library's version and what -march=native means here.
    sources = sorted(file.relative_to(scratch) for file in scratch.rglob("*.c"))
    parts.append(_run(*compiler, "-E", "-P", "-dD", *sources, directory=scratch))
    return digest(*parts)


def _workers() -> int:
    """Return how many compilers to run in parallel: one per CPU, limited by the available memory."""
    with open("/proc/meminfo") as file:
        available_kb = next(int(line.split()[1]) for line in file if line.startswith("MemAvailable"))
    return max(1, min(len(os.sched_getaffinity(0)), available_kb // COMPILER_KB))


def _write_c(scratch: Path, modules: list[Path]) -> list[Extension]:
    """Generate C code with mypyc in `scratch`, and return the extensions to build.

    Each module gets its own C file, because a single large file could not be compiled in parallel.
    """
    options = ["--config-file=", "--ignore-missing-imports", "--explicit-package-bases", "--namespace-packages"]
    options.append("--disable-error-code=used-before-def")  # The expansion puts its imports last.
    options.append("--no-site-packages")  # The code must not depend on which libraries the build happens to see.
    os.environ["MYPYPATH"] = str(scratch / SOURCE)
    before = Path.cwd()
    # Give mypyc relative source paths, which source_paths.c completes at run time.
    os.chdir(scratch)
    try:
        library, *shims = mypycify(
            [*options, f"--cache-dir={scratch}/cache", *(str(path.relative_to(scratch)) for path in modules)],
            opt_level=EFFORT,
            debug_level="0",
            group_name="totemd",
            target_dir=f"{scratch}/c",
            multi_file=True,
        )
    except SystemExit:
        raise CannotCompile("mypyc refuses the source") from None
    finally:
        os.chdir(before)
    library.sources.append(str(scratch / "source_paths.c"))
    library.extra_link_args.append("-Wl,--wrap=PyCode_NewEmpty")
    return [library, *shims]


def hot_modules(package: Path) -> list[Path]:
    """Return the source files in the directory `package` that HOT selects."""
    matches = {each: list(package.glob(each)) for pattern in HOT for each in alternatives(pattern)}
    assert all(matches.values()), f"HOT lists missing modules: {[each for each in matches if not matches[each]]}"
    return sorted(path for found in matches.values() for path in found)


def _written_in_c(package: Path) -> list[Extension]:
    """Return the extensions that are written directly in C.

    `package` must be the temporary copy of the source tree, because object files are written next to their sources.
    """
    return [Extension(f"totemd.{name[:-2].replace('/', '.')}", [str(package / name)]) for name in IN_C]


def alternatives(pattern: str) -> list[str]:
    """Expand one brace group as a shell does: "{a,b}.py" gives "a.py" and "b.py"."""
    before, brace, rest = pattern.partition("{")
    names, _, after = rest.partition("}")
    return [before + name + after for name in names.split(",")] if brace else [pattern]


def _copy_license(to: Path) -> None:
    texts = [file for file in distribution("mypy").files or () if file.name == "LICENSE" and "dist-info" in str(file)]
    to.parent.mkdir(parents=True, exist_ok=True)
    # Use mypy's top-level license. The others cover bundled components that are not in the compiled modules.
    to.write_text(min(texts, key=lambda file: len(file.parts)).read_text())


def _object(source: Path) -> Path:
    return source.with_suffix(".o")


def _compile_c(extensions: list[Extension], scratch: Path, tools: str, cache: Cache) -> None:
    """Put an object file beside each source, from the cache if possible. `tools` is the digest of the tools."""
    headers = digest_files(scratch, scratch.rglob("*.h"))
    keys: dict[Path, str] = {}
    jobs: list[tuple[Path, Extension]] = []
    for extension in extensions:
        for source in map(Path, extension.sources):
            keys[source] = digest(tools, headers, digest_files(scratch, [source]), *extension.extra_compile_args)
            if not cache.fetch(keys[source], scratch):
                jobs.append((source, extension))
    print(f"compiling {len(jobs)} of {len(keys)} C files", file=sys.stderr)
    # Start the largest files first, so that the build does not end up waiting for one long compilation.
    jobs.sort(key=lambda job: job[0].stat().st_size, reverse=True)

    def compile_one(source: Path, command: list[str | Path]) -> None:
        _run(*command)
        cache.store(keys[source], scratch, [_object(source)])

    with ThreadPoolExecutor(_workers()) as workers:
        list(workers.map(compile_one, [source for source, _ in jobs], _compiler_commands(jobs, scratch)))


def _compiler_commands(jobs: list[tuple[Path, Extension]], scratch: Path) -> list[list[str | Path]]:
    """Return the command that compiles each source, after precompiling the headers that many sources start with.

    Parsing those headers again for each of several hundred files would take a quarter of the compiler's time.
    """
    kinds = [(_compiler_for(extension), _leading_includes(source)) for source, extension in jobs]
    options: dict[tuple[tuple[str, ...], str], list[str | Path]] = {}
    for number, (kind, count) in enumerate(Counter(kinds).items()):
        compiler, includes = kind
        options[kind] = [*compiler]
        if includes and count >= SHARED_HEADER_MIN:
            header = scratch / f"shared{number}.h"
            header.write_text(includes)
            precompile = [*compiler, "-x", "c-header", str(header), "-o", f"{header}.gch"]
            # If precompiling fails, the build still works, only more slowly.
            if subprocess.run(precompile, capture_output=True, check=False).returncode == 0:
                options[kind] += ["-include", header]
    sources = [source for source, _ in jobs]
    return [[*options[kind], "-c", source, "-o", _object(source)] for kind, source in zip(kinds, sources, strict=True)]


def _leading_includes(source: Path) -> str:
    with source.open(encoding="utf-8") as lines:
        return "".join(takewhile(lambda line: line.startswith("#include"), lines))


def _compiler_for(extension: Extension) -> tuple[str, ...]:
    wanted = [*shlex.split(sysconfig.get_config_var("CFLAGS")), *shlex.split(sysconfig.get_config_var("CCSHARED"))]
    wanted += [*extension.extra_compile_args, *(f"-I{directory}" for directory in extension.include_dirs)]
    # Direct calls skip the linker's tables. After a sleep, every memory page that a message touches costs time.
    wanted += ["-fvisibility=hidden", "-fno-plt"]
    # The user's CFLAGS come last, to override the other flags. -w disables warnings, as the code is generated.
    wanted += ["-w", *shlex.split(os.environ.get("CFLAGS", ""))]
    return (*c_compiler(), *wanted)


def _link(extension: Extension, into: Path) -> Path:
    """Link an extension's object files into a shared library at its module path under `into`. Return that path."""
    library = into / f"{extension.name.replace('.', '/')}{sysconfig.get_config_var('EXT_SUFFIX')}"
    library.parent.mkdir(parents=True, exist_ok=True)
    # LDSHARED starts with the compiler's name. Keep only its flags.
    wanted = shlex.split(sysconfig.get_config_var("LDSHARED"))[1:] + extension.extra_link_args
    _run(*c_compiler(), *wanted, *(_object(Path(source)) for source in extension.sources), "-o", library)
    return library


def _run(*command: str | Path, directory: Path | None = None) -> bytes:
    """Run the C compiler, and return its standard output."""
    done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, check=False)
    if done.returncode:
        raise CannotCompile(f"the C compiler ({command[0]}) fails")
    return done.stdout


def main() -> int:
    """Check the compiler, compile unless --check is given, and return the exit status."""
    (what,) = sys.argv[1:]
    try:
        check_compiler()
        if what != "--check":
            directory = os.environ.get(CACHE)
            cache = Cache(Path(directory).absolute() if directory else None)
            compile_hot_modules(Path(__file__).parents[1], Path(what), cache)
    except CannotCompile as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
