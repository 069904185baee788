"""Brings this host's table in line with the shared files. totemd-firewall.service runs this, and then ends."""

import fcntl
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from totemd.client import blocking
from totemd.client._files import Files, files_at
from totemd.client.errors import TotemdClientError
from totemd.config.document import Document
from totemd.documents import InvalidDocument, decode, encode
from totemd.errors import MachineError, OperatorError
from totemd.files.reserved import SERVICES
from totemd.files.trust import root_only
from totemd.firewall import fallback, nftables_unit
from totemd.firewall.review import openings
from totemd.firewall.ruleset import REMOVAL, TABLE, Compiled, FirewallError, compile_ruleset, is_loaded, run
from totemd.firewall.shared import REPORTS, ROOT, RULESET, migration_networks
from totemd.firewall.status import Report, Shared, read_shared
from totemd.firewall.traffic import Traffic, traffic_of
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.host.configuration import DEFAULT_FILE, read_text
from totemd.host.paths import path_exists
from totemd.host.state import replace_file, temporary_of
from totemd.record import record, replace

# The units and packaging/removal.sh name these paths too.
STATE: Final = Path("/var/lib/totemd-firewall")
SCRIPT: Final = STATE / "table.nft"
LAST_GOOD: Final = STATE / "ruleset.nft"
FACTS: Final = STATE / "host.json"
WRAPPER: Final = STATE / "nft"
WRAP: Final = STATE / "wrap.sh"
FALLBACK: Final = STATE / "fallback.sh"
LEFT: Final = Path("/var/lib/totemd-firewall.left")
"""Marks a host that has left the cluster. Its replica may still say that the firewall is enabled."""
RUN: Final = Path("/run/totemd-firewall")
LISTING: Final = RUN / "listing"
"""The table as nft printed it when it was last found intact. While it prints the same, the timer starts no Python."""
REAL_NFT: Final = RUN / "nft"
"""Where nftables.service sees the program that WRAPPER hides."""
UNLOADED: Final = RUN / "unloaded"
BEGUN: Final = RUN / "begun"
SETTLED: Final = RUN / "settled"
"""While this file is missing, the timer tries again."""

BOOT_UNIT: Final = "totemd-firewall-boot.service"
TIMER: Final = "totemd-firewall.timer"
ANSWER_S: Final = 3.0
_NAME: Final = "totemd-firewall"


@record
class HostFacts:
    """What the daemon, the store and sshd last said, for the times when they cannot be asked."""

    nodeid: int = 0
    running: tuple[tuple[str, str], ...] = ()
    """The daemon's ports and addresses by cmap key. After a change of the file, it keeps its ports until a restart."""
    ssh_ports: tuple[int, ...] = (22,)
    migration_networks: tuple[str, ...] = ()


def synchronize(*, keep_unloaded: bool) -> str:
    """Apply, repair or remove the table, and report to the cluster. Return the error, or "" if there is none."""
    with _locked(), files_at(None, _NAME, ANSWER_S) as files:
        SETTLED.unlink(missing_ok=True)
        BEGUN.touch()
        if not keep_unloaded:
            UNLOADED.unlink(missing_ok=True)
        shared = None
        with suppress(TotemdClientError):
            shared = _wanted(files)
        is_off = shared is not None and not shared.is_enabled and not shared.exposed(["/", ROOT])
        if not path_exists(STATE) and not (shared and shared.is_enabled):
            return ""
        facts, error, loaded = _host_facts(files), "", None
        # The daemon runs again only after a new join.
        if path_exists(LEFT) and not facts.nodeid:
            return ""
        LEFT.unlink(missing_ok=True)
        if is_off:
            _remove_table(SCRIPT, LAST_GOOD)
        else:
            error = "the table was removed with totemctl firewall unload"
            if not path_exists(UNLOADED):
                error, loaded = _apply(shared, facts)
            _arm()
        if not (has_table := bool(_listing())):
            # A node that cannot get a table need not try every few seconds.
            LISTING.write_bytes(b"")
        with suppress(TotemdClientError):
            if shared is not None and facts.nodeid:
                admitted = openings(loaded.table) if loaded else ()
                report = None if is_off else Report(shared.version, error, has_table, admitted)
                _send(files, shared, facts.nodeid, report)
                SETTLED.touch()
                if is_off:
                    _disarm()
        return error


def unload(*, purge: bool) -> bool:
    """Remove the table, and with `purge` the local copy. Return whether this host had used the firewall."""
    if not path_exists(STATE):
        return False
    with _locked():
        _remove_table(SETTLED)
        UNLOADED.touch()
        if purge:
            LEFT.touch()
            _disarm()
    return True


def local_traffic(facts: HostFacts | None = None) -> Traffic:
    """Return what this node needs with its running configuration, and with the one of its next start."""
    facts = facts or HostFacts(ssh_ports=_ssh_ports() or (22,))
    running = {key: int(value) if value.isdecimal() else value for key, value in facts.running}
    configurations: list[Mapping[str, object]] = [running] if running else []
    with suppress(OSError, OperatorError, MachineError):
        tables = Document(read_text(Path(DEFAULT_FILE)), DEFAULT_FILE, running=True).all_tables
        configurations.append({f"{one.path}.{key}": it.entry.value for one in tables for key, it in one.values.items()})
    traffic = traffic_of(configurations or [{}], facts.ssh_ports)
    return replace(traffic, migration_networks=facts.migration_networks)


@contextmanager
def _locked() -> Iterator[None]:
    RUN.mkdir(mode=0o700, exist_ok=True)
    with (RUN / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _wanted(files: Files) -> Shared:
    shared = read_shared(files)
    if shared.is_enabled or not path_exists(STATE):
        return shared
    # A replica that is empty or out of date must not turn the firewall off.
    files.barrier(timeout_s=ANSWER_S)
    return read_shared(files)


def _apply(shared: Shared | None, facts: HostFacts) -> tuple[str, Compiled | None]:
    """Load the cluster's ruleset, or else the last good one. Return what is wrong with the former, and the table."""
    traffic, error = local_traffic(facts), ""
    try:
        STATE.mkdir(mode=0o700, exist_ok=True)
        _save(FACTS, encode(facts))
    except (OSError, MachineError) as failure:
        error = str(failure)
    if shared is not None:
        try:
            if problem := shared.exposed() or ("" if shared.version else f"{RULESET} is missing"):
                raise FirewallError(problem)
            return error, _load(shared.ruleset, traffic)
        except FirewallError as failure:
            error = str(failure)
        except MachineError as failure:
            return f"the ruleset would not survive a reboot: {failure}", None
    with suppress(OSError, FirewallError, MachineError):
        return error, _load(LAST_GOOD.read_bytes(), traffic)
    return error, None


def _load(ruleset: bytes, traffic: Traffic) -> Compiled:
    compiled, listing = compile_ruleset(ruleset, traffic), _listing()
    # Loading resets counters and dynamic sets, so an intact table is left alone.
    if not is_loaded(compiled):
        run(["nft", "-f", "-"], compiled.script)
        listing = _listing()
    LISTING.write_bytes(listing)
    _save(LAST_GOOD, ruleset)
    _save(SCRIPT, compiled.script.encode())
    return compiled


def _listing() -> bytes:
    with suppress(FirewallError):
        text = run(["nft", "--stateless", "--terse", "list", "table", *TABLE.split()])
        return re.sub(r"# count \d*", "", text).encode()
    return b""


def _has(path: Path, data: bytes) -> bool:
    return path_exists(path) and path.read_bytes() == data


def _save(path: Path, data: bytes) -> None:
    if not _has(path, data):
        replace_file(path, data)


def _remove_table(*files: Path) -> None:
    for path in files:
        path.unlink(missing_ok=True)
    if shutil.which("nft"):
        run(["nft", "-f", "-"], REMOVAL)


def _arm() -> None:
    """Start the periodic repair, and have the table loaded at boot."""
    if not path_exists(Path("/etc/systemd/system/sysinit.target.wants", BOOT_UNIT)):
        _output("systemctl", "enable", "--no-reload", BOOT_UNIT)
    _output("systemctl", "start", "--no-block", TIMER)
    with suppress(OSError, MachineError):
        _save(FALLBACK, fallback.script(saved=SCRIPT, listing=LISTING, unloaded=UNLOADED, wrap=WRAP).encode())
    # If this fails, the timer still repairs the table.
    with suppress(OSError, MachineError):
        if nft := shutil.which("nft"):
            _wrap(Path(nft).resolve())


def _wrap(nft: Path) -> None:
    """Make nftables.service run WRAPPER in place of `nft`."""
    script = nftables_unit.wrapper(REAL_NFT, SCRIPT).encode()
    if not _has(WRAPPER, script):
        replace_file(WRAPPER, script, mode=0o755)
    _save(WRAP, nftables_unit.installer(nft, REAL_NFT, WRAPPER).encode())
    if not nftables_unit.is_installed(nft, REAL_NFT, WRAPPER):
        _output("sh", str(WRAP))


def is_unwrapped() -> bool:
    """Return whether this host has a table that nftables.service can flush."""
    drop_in = nftables_unit.DROP_IN
    return path_exists(SCRIPT) and path_exists(drop_in.parents[1]) and not path_exists(drop_in)


def _disarm() -> None:
    _output("systemctl", "disable", "--no-reload", BOOT_UNIT)
    _output("systemctl", "stop", "--no-block", TIMER)
    if path_exists(nftables_unit.DROP_IN):
        nftables_unit.DROP_IN.unlink()
        _output("systemctl", "daemon-reload")
    # STATE may be a mount point or a link, with files of others in it.
    for path in (SCRIPT, LAST_GOOD, FACTS, WRAPPER, WRAP, FALLBACK):
        for file in (path, temporary_of(path)):
            with suppress(OSError):
                file.unlink()
    with suppress(OSError):
        STATE.rmdir()
    UNLOADED.unlink(missing_ok=True)


def _send(files: Files, shared: Shared, nodeid: int, report: Report | None) -> None:
    path = f"{REPORTS}/{nodeid}"
    if report is None and path in shared.entries:
        files.change([{"do": "remove", "path": path, "whole": True}], timeout_s=ANSWER_S)
    elif report is not None and report != shared.report(nodeid):
        steps: list[dict[str, object]] = [
            {"do": "directory", "path": REPORTS, "may_exist": True},
            {"do": "rights", "path": REPORTS, "owner": "root", "mode": 0o755},
            {"do": "put", "path": path, "data": encode(report)},
            {"do": "rights", "path": path, "owner": "root", "mode": 0o644},
        ]
        files.change(steps, timeout_s=ANSWER_S)


def _host_facts(files: Files) -> HostFacts:
    before = HostFacts()
    with suppress(OSError, InvalidDocument):
        before = decode(HostFacts, FACTS.read_bytes())
    nodeid, running = before.nodeid, before.running
    with suppress(TotemdClientError), blocking.connect(name=_NAME, timeout_s=ANSWER_S) as daemon:
        keys = [one for prefix in ("totem.", "quorum.witness.") for one in daemon.cmap_list(prefix)]
        found = [(one.key, str(one.value)) for one in keys if one.key.endswith(("port", ".address"))]
        for position, node in enumerate(daemon.nodes()):
            # The daemon has resolved any names.
            addresses = dict.fromkeys([node.address, *(link.address for link in node.links)])
            found += [(f"nodelist.node.{position}.ring{link}_addr", one) for link, one in enumerate(addresses) if one]
            nodeid = node.nodeid if node.local else nodeid
        running = tuple(found)
    networks = before.migration_networks
    with suppress(TotemdClientError):
        definitions = root_only([files.stat(SERVICES), *files.read_tree(DEFINITIONS).entries])
        networks = migration_networks(entry.data or b"" for entry in definitions)
    return HostFacts(nodeid, running, _ssh_ports() or before.ssh_ports, networks)


def _ssh_ports() -> tuple[int, ...]:
    """Return the ports in sshd's configuration and socket units. sshd may refuse to answer while it is stopped."""
    text = _output("sshd", "-T") + _output("systemctl", "show", "--property=Listen", "ssh.socket", "sshd.socket")
    return tuple(sorted({int(port) for port in re.findall(r"(?im)^listen(?:address |=)\S*:(\d+)\b", text)}))


def _output(*command: str) -> str:
    with suppress(OSError, subprocess.TimeoutExpired):
        return subprocess.run(command, capture_output=True, errors="replace", timeout=10, check=False).stdout
    return ""
