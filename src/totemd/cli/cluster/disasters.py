"""`totemctl cluster backup`, `restore` and `recover`."""

import shlex
import sys
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import IO, Final

from totemd.admin import replica_setup
from totemd.admin.disasters.backup import back_up_cluster
from totemd.admin.disasters.backup_file import Manifest, open_backup
from totemd.admin.disasters.outcome import Outcome
from totemd.admin.disasters.recover import FORCED_S, Preview, Recovery
from totemd.admin.disasters.restore import Plan, Restore, RestoredFirewall
from totemd.admin.files.times import format_time
from totemd.admin.progress import Progress
from totemd.cli.cluster.files import NodeFiles, given_addresses
from totemd.cli.files.backup import COMPRESSIONS, backup_output
from totemd.cli.files.command import connected, reporting_refusals
from totemd.client import Files
from totemd.diagnosis.names import counted
from totemd.errors import MachineError, OperatorError, printable, printable_lines
from totemd.host.container_advice import suited
from totemd.host.core_files import disable_core_dumps
from totemd.host.paths import path_is_file
from totemd.naming import abbreviated, in_ranges, name_and_id
from totemd.presentation.terminal.command import CommandError, connect, print_result, print_warning, progress
from totemd.presentation.terminal.interrupted import report_interrupt
from totemd.presentation.terminal.operations import local_session
from totemd.services.token_migrations import decode_any_table
from totemd.wire.epochs import clock_problem

NOT_STARTED: Final = 3
"""The exit status of `restore` and `recover` if something does not run yet."""

CLOCK_SKEW_S: Final = 3600
"""How far a backup's time may lie ahead of this host's clock."""


def _store(arguments: Namespace) -> AbstractContextManager[Files]:
    return connected(Namespace(socket=arguments.files_socket), at_once=False)


def backup(arguments: Namespace) -> int:
    """Run `totemctl cluster backup`."""
    disable_core_dumps()
    target = None if arguments.file == "-" else Path(arguments.file)
    if target is None and sys.stdout.isatty():
        raise CommandError("refusing to write a backup to a terminal: name a file, or use a pipe")
    if target is not None and target.suffix in COMPRESSIONS:
        raise CommandError(
            f"a backup is not compressed: name the file without {target.suffix}, or pipe - to a compressor"
        )
    with local_session(arguments) as session, reporting_refusals():
        saved = back_up_cluster(session, partial(_output, target), arguments.stale)
    secrets = [
        f"{counted(saved.private_files, 'file')} with secrets and all other shared files, unencrypted",
        f"the hashes of {counted(saved.api_tokens, 'API token')}",
        *(["the ring's key (totem.key)"] if saved.has_key else []),
    ]
    text = (
        f"Saved the cluster {printable(saved.manifest.cluster_name)} to {target or 'standard output'}: configuration "
        f"version {saved.manifest.config_version}, {counted(saved.entries, 'entry', 'entries')} with "
        f"{saved.size_bytes} bytes, {counted(saved.services, 'service')}.\nKeep the backup secret. It holds "
        f"{'; '.join(secrets)}. It holds no node's private key{'' if saved.has_key else ', and not the cluster key'}."
    )
    if target is None:
        # With --json, the warnings have not been printed, and standard output holds the backup.
        print(*(session.warnings if arguments.json else ()), text, sep="\n", file=sys.stderr)
        return 0
    counts = {"entries": saved.entries, "bytes": saved.size_bytes, "services": saved.services}
    print_result(
        arguments,
        text,
        file=str(target),
        **_facts(saved.manifest),
        **counts,
        secrets=secrets,
        warnings=session.warnings,
    )
    return 0


def _output(target: Path | None, manifest: Manifest) -> AbstractContextManager[IO[bytes]]:
    """Open the output, unless that would replace a file with a doubtful backup."""
    if manifest.caveat and target and path_is_file(target) and target.stat().st_size:
        raise CommandError(
            f"refusing to replace {target} with a backup that may lack recent writes ({printable(manifest.caveat)}): "
            "name a new file"
        )
    return backup_output(target)


def _facts(manifest: Manifest) -> dict[str, object]:
    return {
        "cluster_name": manifest.cluster_name,
        "made_on": manifest.made_on,
        "time_ns": manifest.time_ns,
        "config_version": manifest.config_version,
        "nodes": [{"nodeid": node.nodeid, "name": node.name} for node in manifest.nodes],
        "current": not manifest.caveat,
        "left_out": manifest.left_out,
    }


def restore(arguments: Namespace) -> int:
    """Run `totemctl cluster restore`."""
    disable_core_dumps()
    node_files, steps = NodeFiles.of(arguments), Progress(partial(progress, arguments))
    steps.note("verifying the backup")
    with open_backup(Path("/dev/stdin" if arguments.file == "-" else arguments.file)) as saved:
        manifest, facts = saved.manifest, _facts(saved.manifest)
        about = _about(manifest, len(saved.items) - 1)
        operation = Restore(saved, node_files, steps)
        facts["warnings"] = operation.warnings
        if not arguments.json:
            for warning in operation.warnings:
                print_warning(warning)
        if arguments.check:
            obstacle = _obstacle(arguments, operation, manifest)
            verdict = f"A restore on this host would end with: {obstacle}" if obstacle else "This host can restore it."
            text = f"The backup is intact. {about}\n{printable(verdict)}"
            print_result(arguments, text, **facts, obstacle=obstacle, changed=False)
            return 0
        with report_interrupt(arguments, lambda: "run the same command again to complete the restore"):
            if plan := _prepare(arguments, operation, manifest):
                operation.write_node(plan, with_tokens=arguments.with_tokens)
            is_supervised = operation.start()
            if not is_supervised and not operation.has_node:
                text = (
                    f"{about}\nThe restore is not complete. Start both daemons, then run this command again:\n"
                    f"  {node_files.start_hint()}\n  {replica_setup.start_hint(node_files.config)}"
                ).rstrip()
                print_result(arguments, text, **facts, done=False, changed=True)
                return NOT_STARTED
            firewall = operation.include_firewall() if arguments.with_firewall else RestoredFirewall()
            with _store(arguments) as files:
                nodeid = operation.fill(
                    arguments.socket,
                    files,
                    timeout_s=arguments.timeout,
                    tokens_above=arguments.tokens_above,
                    files_socket=arguments.files_socket,
                )
    unchecked = "the restore is complete, but not checked: see `totemctl health` and `totemctl firewall status`"
    with local_session(arguments) as session, report_interrupt(arguments, lambda: unchecked):
        outcome = Outcome(session, arguments.timeout, is_supervised=is_supervised)
        # The options of an interrupted restore may have differed, so the daemon says which tokens there are.
        has_tokens = bool(session.daemon.token_list())
        outcome.check(firewall)
    text = "\n".join([about, *_after_restore(manifest, nodeid, operation.node_name, has_tokens=has_tokens)])
    problems = [f"{one.text}\n  To mend it: {suited(one.remedy)}." for one in outcome.problems]
    facts |= {"services_not_running": outcome.services_not_running, "problems": outcome.problems}
    facts |= {"notes": outcome.notes, "warnings": [*operation.warnings, *session.warnings]}
    text = printable_lines("\n".join([text, *outcome.notes, *problems]))
    print_result(arguments, text, **facts, nodeid=nodeid, done=True, changed=True)
    return NOT_STARTED if problems else 0


def _prepare(arguments: Namespace, operation: Restore, manifest: Manifest) -> Plan | None:
    """Do all that precedes a restore's first write. Return None if an interrupted one has written the node's files."""
    _check_clock(arguments, manifest.time_ns)
    operation.check_host()
    if operation.has_node:
        return None
    return operation.plan(arguments.node_name, given_addresses(arguments), arguments.not_a_node, arguments.tokens_above)


def _obstacle(arguments: Namespace, operation: Restore, manifest: Manifest) -> str | None:
    """Return why this host would refuse the restore. That is no error, as backups are checked on running nodes."""
    try:
        _prepare(arguments, operation, manifest)
    except (CommandError, OperatorError, MachineError, OSError) as error:
        return str(error)
    return None


def _check_clock(arguments: Namespace, backup_ns: int) -> None:
    """Raise CommandError if the clock is evidently wrong, because new fencing tokens are derived from it."""
    now_ns = time.time_ns()
    if (clock_problem(now_ns, backup_ns) or now_ns < backup_ns - CLOCK_SKEW_S * 10**9) and not arguments.tokens_above:
        raise CommandError(
            f"nothing was changed, because this host's clock ({time.strftime('%Y-%m-%d %H:%M')}) is implausible"
            f"{' for this backup' if backup_ns else ''}, so fencing tokens could go backwards. Set the clock, or give "
            "the highest token that any resource has seen with --tokens-above"
        )


def _about(manifest: Manifest, entries: int) -> str:
    when = format_time(manifest.time_ns)
    text = (
        f"The backup of the cluster {manifest.cluster_name} was made on {manifest.made_on} at {when}, and has "
        f"{counted(entries, 'entry', 'entries')}."
    )
    if manifest.left_out:
        text += f" It lacks {manifest.left_out}."
    return printable(f"{text} It may lack recent writes: {manifest.caveat}." if manifest.caveat else text)


def _after_restore(manifest: Manifest, nodeid: int, name: str | None, *, has_tokens: bool) -> Iterator[str]:
    yield f"Restored it as a new cluster with a new key. This host is {name_and_id(nodeid, name)}."
    yield "Keep the old nodes off until they are reinstalled: they would run the same services and floating addresses."
    saved = decode_any_table(bytes.fromhex(manifest.api_tokens)).tokens
    if tokens := in_ranges(f"{token.name} ({token.role})" for token in saved if not token.revoked):
        if has_tokens:
            yield "The API tokens work again, including any that were revoked after the backup."
        else:
            yield f"The API tokens were not restored. Create those again that you still need: {tokens}."
    if others := printable(", ".join(node.name for node in manifest.nodes if node.nodeid != nodeid)):
        yield f"Hosts with these names get their former node ids and places in the services' settings: {others}."
        yield "To add a host, run `totemctl cluster invite`; then on the new host run `totemctl cluster join`."
    if manifest.witness:
        yield _about_witness(manifest.witness)


def _about_witness(ident: str) -> str:
    return (
        "The cluster no longer has a witness. With two nodes, add one with: totemctl cluster invite --witness. "
        f"If the old witness still exists, first delete its record there: totemctl witness forget {printable(ident)}"
    )


def recover(arguments: Namespace) -> int:
    """Run `totemctl cluster recover`."""
    with connect(arguments) as daemon, _store(arguments) as files:
        recovery = Recovery(
            daemon, files, partial(progress, arguments), arguments.not_a_node, with_tokens=arguments.with_tokens
        )
        preview = recovery.preview(arguments.timeout)
        _check_clock(arguments, 0)
        text = "\n".join(_describe(preview))
        if not arguments.yes:
            text += f"\nNothing was changed. To proceed: totemctl cluster recover{_options(arguments)} --yes"
            print_result(arguments, text, preview=preview, done=False, changed=False)
            return 0
        if not arguments.json:
            print(text, flush=True)
        again = f"run the same command again. If quorum was forced, that ends within {FORCED_S} s"
        with report_interrupt(arguments, lambda: again):
            idle = recovery.run(
                preview, arguments.timeout, powered_off=arguments.powered_off, tokens_above=arguments.tokens_above
            )
    text = "\n".join(_after_recovery(preview, recovery.revoked_tokens))
    text += "".join(f"\nThe service {name} does not run: {why}" for name, why in idle.items())
    print_result(arguments, text, preview=preview, services_not_running=idle, done=True, changed=True)
    return NOT_STARTED if idle else 0


def _options(arguments: Namespace) -> str:
    words = [word for address in arguments.not_a_node for word in ("--not-a-node", address)]
    words += ["--powered-off"] if arguments.powered_off else []
    words += ["--with-tokens"] if arguments.with_tokens else []
    words += ["--tokens-above", str(arguments.tokens_above)] if arguments.tokens_above else []
    words += ["--socket", arguments.socket] if arguments.socket else []
    words += ["--files-socket", arguments.files_socket] if arguments.files_socket else []
    return "".join(f" {shlex.quote(word)}" for word in words)


def _describe(preview: Preview) -> Iterator[str]:
    yield f"The cluster continues with {', '.join(preview.survivors)}."
    losses = list(_losses(preview))
    yield "It gives up:" if losses else "It gives up no data, and raises the fencing tokens."
    yield from (f"  {loss}" for loss in losses)
    if preview.moved_services:
        yield f"These services move from the lost nodes: {abbreviated(preview.moved_services)}."
    if preview.lost:
        yield "RISK: a lost node that is only cut off may go on as a second cluster. Make sure that it is powered off."


def _losses(preview: Preview) -> Iterator[str]:
    for node in preview.lost:
        up = "; its host is up, and nothing is lost if totemd can be started there" if node.host_is_up else ""
        yield f"the node {node.name} at {node.address}, for good{up}"
    if preview.witness:
        yield "the witness"
    if preview.has_no_files and len(preview.survivors) > 1:
        yield "all shared files and services, unless another survivor has a replica; this node has none"
    elif preview.has_no_files:
        yield "all shared files and services, because no surviving node has a replica; consider restoring a backup"
    if preview.loses_writes:
        yield "any writes to the shared files that the surviving disks do not have"
    if preview.lost:
        yield "any changes to the configuration and the API tokens that only the lost nodes know"
    if preview.api_tokens:
        tokens = in_ranges(preview.api_tokens)
        yield f"these API tokens, because a revocation may be lost (--with-tokens keeps them): {tokens}"
    if preview.stranded_services:
        yield f"these services, until a node is allowed to run them: {', '.join(preview.stranded_services)}"


def _after_recovery(preview: Preview, revoked: Sequence[str]) -> Iterator[str]:
    yield f"The cluster works again, with {counted(len(preview.survivors), 'node')}."
    if preview.lost:
        yield "To add a host, run `totemctl cluster invite`; then on the new host run `totemctl cluster join`."
    if revoked:
        yield f"These API tokens are revoked. Create those again that you still need: {in_ranges(revoked)}."
    if others := preview.secrets - preview.has_web_key:
        yield f"The lost disks may hold {counted(others, 'secret file')}: change each, or wipe the disks."
    if preview.has_web_key:
        yield (
            "The lost disks may hold the key of the web UI's certificate authority. If you cannot wipe the disks, run "
            "`totemctl web enable --new-authority`, and replace the authority in each browser."
        )
    if preview.witness:
        yield _about_witness(preview.witness)
