"""The rules of the health checks for delivery, the witness, clocks, the shared files and the services."""

from typing import Final

from totemd.diagnosis.rules.ring import DOCTOR, MEASURED, TEST_NETWORK
from totemd.diagnosis.rules.rule import Outcome, Rule

_UNKNOWN: Final = Outcome.UNKNOWN
_VOTERS: Final = ("members", "quorum_device", "witness")
_CLOCKS: Final = "check the time synchronization on the affected nodes (timedatectl, chronyc tracking)"
_CLIENT: Final = "{program} (pid {pid}, uid {uid}) on {nodes}"
_REWRITTEN: Final = " keeps being rewritten by {author}, which writes up to {daily_gb:.0f} GB a day to each node's disk"
_WRITE_LESS: Final = "keep logs and other busy files on a local disk, or split them: each change writes the whole file"
_LOCKS_HELD: Final = (
    "with {usage.held} of {usage.limit}; {usage.held_here} are held on {nodes}, where that user runs {programs}"
)
_RELEASE_LOCKS: Final = (
    "restart the program that does not release them, and they expire with their leases; `{command}` lists them",
    "totemctl files locks",
)
_READ_ONLY: Final = "the shared files are read-only: {reason:reported}"
_WAY_OUT: Final = "`{command}` shows how to continue with the replicas that are left"
_STORE_LOG: Final = "check the log with `journalctl -u totemd-files`, then run: {command}"
_UNAVAILABLE: Final = "the shared files are unavailable on this node: "
_REPLICA: Final = "the replica of the shared files on {nodes} is "
_WHY_THERE: Final = "run `{command}` there", "totemctl why"
_ALL: Final = "run `{command}` for the details of each", "totemctl health --all"
_DETAILS: Final = "run `{command}` for the details", "totemctl service status {service}"
_NO_TAKEOVER: Final = "service {service} has no automatic takeover because {reason}"

RULES: Final = {
    "passed": Rule("{text}", outcome=Outcome.PASSED),
    "not_applicable": Rule("{text}", outcome=Outcome.NOT_APPLICABLE),
    "unknown.check": Rule("{text}", outcome=_UNKNOWN),
    "unknown.access": Rule("{text}", "run the command as root", outcome=_UNKNOWN),
    "symptom": Rule("{text}", "run `{command}` to find the cause", "totemctl why"),
    "outage": Rule("{outage}; {lead_in}{cause}", "{cause:remedy}"),
    "daemon": Rule("{error}", "run `{command}` as root", "totemctl why"),
    "daemon.gone": Rule("the daemon of {node:node} is not running or does not answer", *_WHY_THERE),
    "ring_progress": Rule(
        "the ring is stalled: {symptom}; {forming:reported}",
        TEST_NETWORK,
        DOCTOR,
        "run_network_test",
        root_cause="unknown",
        follows=MEASURED,
    ),
    "quorum_margin": Rule(
        "one more node failure can cause loss of quorum: {summary}",
        "restore the missing votes before you stop any node",
        follows=_VOTERS,
    ),
    "quorum_margin.disk": Rule(
        "after the failure of another node, quorum would depend on {nodes}, whose daemon cannot write to its disk "
        "and may have to leave when a node starts",
        "fix that disk before you stop or restart any node",
        follows=("state_disk", "restart"),
    ),
    "quorum_margin.witness": Rule(
        "the cluster depends on {holder:node}, which continued alone with the witness's vote: "
        "recent changes to the shared files may exist only on {holder:node}",
        "keep the surviving node running, start totemd and totemd-files on the other node, and let it catch up",
        follows=_VOTERS,
    ),
    "quorum_margin.behind": Rule(
        "the cluster depends on {holder:node}, which keeps the witness's vote until {behind} has caught up: "
        "recent changes to the shared files may exist only on {holder:node}",
        "keep {holder:node} running; `{command}` shows whether the other replica is online and catches up",
        "totemctl files status",
        follows=("witness", "files_disk", "units", "files_store", "files_replicas"),
    ),
    "quorum_device": Rule(
        "the quorum device casts no vote for {nodes}: {reason}",
        "on that node, check `systemctl status corosync-qdevice` and `{command}`",
        "corosync-qdevice-tool -s",
    ),
    "witness.unreachable": Rule(
        "the witness at {witness.address} is unreachable ({witness.error})",
        "on the witness, check `{command}` and that TCP port {witness.port} is open ({witness.port:tcp})",
        "systemctl status totemd-witness",
    ),
    "witness.one_sided": Rule(
        "{nodes} cannot reach the witness at {witness.address} ({error}), although {others} can",
        "check the route from {nodes} to the witness, and that the firewalls on both let it connect to TCP port "
        "{witness.port}; `{command}` on {nodes} shows the result",
        "totemctl cluster status",
    ),
    "witness.peer": Rule("{nodes} cannot use the witness at {witness.address}: {message}", *_WHY_THERE),
    "witness.unknown": Rule(
        "the witness at {witness.address} has no record of this node",
        "with both nodes running, run `{command}` and add the witness again",
        "totemctl cluster witness remove",
        "remove_witness",
        manual="witness.md#remove-or-replace-the-witness",
    ),
    "witness.refused": Rule(
        "{witness.message:reported}",
        "check whether this node was removed, or whether a copy of this host is running: `{command}` on the other node",
        "totemctl cluster status",
    ),
    "witness.enrolling": Rule(
        "the witness at {witness.address} is still being added to the cluster",
        "keep both nodes running until the witness is ready",
    ),
    "witness.retiring": Rule(
        "the witness at {witness.address} is being removed",
        "keep both nodes running until the cluster has finished removing the witness",
    ),
    "witness.stale": Rule(
        "the witness refuses to vote for this node, whose shared files may be stale: {reason}",
        "only if the other node is powered off and lost for good, `{command}` shows how to continue without it and its "
        "latest writes. To keep that node listed for a replacement, use a witness takeover instead",
        "totemctl cluster recover",
        manual="witness.md#a-stale-node",
    ),
    "witness.peer_runs": Rule(
        "the witness refuses to vote for this node, whose shared files may be stale: {reason}",
        "restore the link to the other node, which the witness sees running",
        manual="witness.md#a-stale-node",
    ),
    "step.went_on": Rule("{holder:node} continued alone with the witness's vote, and may have newer data"),
    "step.missed": Rule("the witness has recorded changes to the shared files that this node lacks"),
    "witness.files": Rule(
        "shared files cannot be written or locks acquired if either node fails, "
        "because totemd-files has not registered with the witness on both nodes",
        "make sure that both nodes run an up-to-date totemd-files; see {command}",
        "totemctl files status",
    ),
    "clock_skew": Rule("clock skew: {clocks}", _CLOCKS),
    "clock_skew.no_majority": Rule(
        "clock skew: the clocks of {nodes} differ by up to {seconds:.0f} s; "
        "cannot tell which clock is wrong, because no majority agrees on the time",
        _CLOCKS,
    ),
    "step.ahead": Rule("the clock of {nodes} is {gap_s:.0f} s ahead of the others"),
    "step.behind": Rule("the clock of {nodes} is {gap_s:.0f} s behind the others"),
    "step.version": Rule("{version} on {nodes}"),
    "versions": Rule("the members run different versions: {versions}", "complete the rolling upgrade"),
    "versions.held_back": Rule(
        "the cluster version is held at {version} by {programs}",
        "complete the rolling upgrade: upgrade totemd there, and restart that program",
    ),
    "versions.absent": Rule(
        "the cluster version is held at {version} by {programs}",
        "start {nodes} with this version of totemd, or remove from the cluster what is gone for good",
        follows=("members",),
    ),
    "versions.absent_witness": Rule(
        "the cluster version is held at {version} by {programs}",
        "start the witness with this version of totemd, or remove it if it is gone for good",
        follows=("witness",),
    ),
    "versions.gone_back": Rule(
        "the cluster version has risen to {version}, so the cluster cannot go back to {programs}",
        "upgrade totemd there to {version} again, and restart all of its programs",
        manual="upgrade.md#going-back",
    ),
    "versions.skipped": Rule(
        "an upgrade has skipped a release: shared files and services work only beside {previous} or later, "
        "not beside {programs}",
        "upgrade totemd on {nodes} too: stop all of its programs there, install this node's version, and start them",
        manual="upgrade.md#skipping-releases",
    ),
    "slow_clients": Rule(
        "clients read too slowly: {clients}",
        "check whether the client is stopped or overloaded (ps -l PID), and resume or restart it",
    ),
    "slow_clients.behind": Rule(
        _CLIENT + " reads too slowly: it is {backlog_mib} MiB behind",
        "check on that node whether the program is stopped or overloaded (`{command}`), and resume or restart it",
        "ps -l {pid}",
    ),
    "slow_clients.cut_off": Rule(
        _CLIENT + " was disconnected in the last 5 minutes, because it had fallen {backlog_mib} MiB behind",
        "make that program read its events faster, or its peers send less; it has missed messages",
    ),
    # The shared files
    "files_store": Rule(_UNAVAILABLE + "{error}", _STORE_LOG, "systemctl restart totemd-files", follows=("units",)),
    "files_store.start": Rule(_UNAVAILABLE + "totemd-files cannot start: {error}", "{advice}"),
    "files_writable": Rule(
        _READ_ONLY, "run `{command}` for the details", "totemctl files status", follows=("quorum", "ring_progress")
    ),
    "files_writable.offline": Rule(
        _READ_ONLY + " (offline: {nodes})",
        "run `systemctl start totemd-files` on {stopped}; only if that data is lost for good, " + _WAY_OUT,
        "totemctl {way_out}",
        follows=("quorum", "ring_progress", "members"),
    ),
    "files_writable.peer_runs": Rule(
        _READ_ONLY + " (offline: {nodes})",
        "run `{command}` on {stopped}, which the witness sees running",
        "systemctl start totemd-files",
        follows=("quorum", "ring_progress", "members"),
    ),
    "files_writable.lost": Rule(
        _READ_ONLY, "accept that the missing data is on no node of the cluster: " + _WAY_OUT, "totemctl {way_out}"
    ),
    "files_writable.stuck": Rule(
        "writes to the shared files are stalled: totemd-files is hung or cannot write on {nodes}",
        "check `{command}` there",
        "journalctl -u totemd-files",
        follows=("quorum", "ring_progress", "files_disk", "units", *MEASURED),
    ),
    "files_writable.stalled": Rule(
        "writes to the shared files are stalled: {symptom}",
        "run `{command}` to see which replicas lag behind, and check their disks and network",
        "totemctl files status",
        follows=("quorum", "ring_progress", "files_disk", *MEASURED),
    ),
    "files_replicas.hung": Rule(
        _REPLICA + "unresponsive (totemd-files is frozen or hung)",
        *_WHY_THERE,
        follows=("members", "ring_progress", "units", "files_writable", "delay"),
    ),
    "files_replicas.offline": Rule(
        _REPLICA + "offline", *_WHY_THERE, follows=("members", "versions", "units", "files_writable")
    ),
    "files_replicas.damaged": Rule(_REPLICA + "damaged", *_WHY_THERE),
    "files_replicas.behind": Rule(_REPLICA + "catching up", *_WHY_THERE, follows=("files_disk", "ring_progress")),
    "files_disk.error": Rule(
        "{nodes} cannot write its replica to disk: {error}",
        "check that node for a full disk (df -h) or disk errors (dmesg){immutable:also}",
    ),
    "step.immutable_replica": Rule(
        "",
        "if lsattr shows an immutable file, run `{command}` on {nodes}, then `systemctl restart totemd-files` there",
        "chattr -R -i {directory:quoted}",
    ),
    "files_disk.full": Rule(
        "{nodes} has a nearly full disk: {free_mib} MiB are left for its replica",
        "free some disk space on that node; `{command}` shows the usage",
        "df -h",
    ),
    "files_disk.slow": Rule(
        "{nodes} has a slow disk: the replica's latest disk write took {seconds:.3f} s",
        "check the disk's latency and errors on that node: iostat -x 1; dmesg",
    ),
    "files_space": Rule(
        "the shared files have nearly reached their limit: {usage}",
        "delete unneeded files, or raise the limit with `totemctl files limits`. To see who uses the space: {command}",
        "totemctl files du",
    ),
    "files_space.quotas": Rule(
        "quotas are not enforced, because /totemd-quotas has invalid lines, or a user other than root can write it",
        "run `{command}`, and set the quotas that are missing",
        "totemctl files quota",
    ),
    "files_wear": Rule(
        "{path} (owner {owner})" + _REWRITTEN,
        _WRITE_LESS + "; `{command}` shows the writes",
        "totemctl files watch {path:quoted}",
    ),
    "files_wear.hidden": Rule(
        "a file of {owner} below {path}" + _REWRITTEN,
        "run `{command}` as root to see which file it is, and " + _WRITE_LESS,
        "totemctl files watch {path:quoted}",
    ),
    "locks": Rule("user {user} is near the limit on locks and leases, " + _LOCKS_HELD, *_RELEASE_LOCKS),
    "locks.full": Rule("user {user} gets no more locks or leases, " + _LOCKS_HELD, *_RELEASE_LOCKS),
    "files_secrets": Rule(
        "the ring is unencrypted, so anyone on the network can read the secret files, such as fence devices' passwords",
        "give all nodes one key file (totemctl cluster keygen FILE), set totem.secauth to on, restart them together, "
        "and then change those passwords",
    ),
    # Services
    "services": Rule("service {summary}", *_DETAILS),
    "services.waiting": Rule(
        "service {service} cannot start before {needed} runs, and {summary}",
        "start or repair {needed}; `{command}` has the details",
        "totemctl service status {needed}",
    ),
    "services.stranded": Rule("service {summary}", *_DETAILS, follows=("quorum", "members")),
    "services.alike": Rule("{count} more services have the same kind of problem as {first}: {others}", *_ALL),
    "services.alike_earlier": Rule(
        "{count} more services had the same kind of problem as {first}: {others}", *_ALL, healed=True
    ),
    "services.copy": Rule(
        "service {service} is active on {nodes}, which does not own it: {text}",
        "stop that copy if it stays, and find what has started it; `{command}` has the details",
        "totemctl service status {service}",
    ),
    "services.stopped_copy": Rule(
        "service {service} was active on {nodes}, which did not own it: {text}",
        "find what has started it, and check the service's data; then `{command}` clears this",
        "totemctl service start {service}",
    ),
    "service_failover.unobserved": Rule(
        "no node can take service {service}, which may be active on {nodes}: {text}",
        "fix that, or make sure that the service is not active there and run `{command}`",
        "totemctl service acknowledge {service} {warning:quoted}",
    ),
    "service_failover.invalid": Rule(
        "the shared file {path} is invalid: {error}",
        "correct or delete that file; `{command}` shows the effect",
        "totemctl service status",
    ),
    "service_failover.settings": Rule(
        "service {service} has settings that a command would have refused: {text}",
        "correct them; `{command}` shows them",
        "totemctl service status {service}",
    ),
    "service_failover.maintenance": Rule(
        "maintenance is on, so no highly available service is restarted or moved",
        "to end maintenance, run {command}",
        "totemctl service maintenance off",
        "end_maintenance",
    ),
    "service_failover.unmanaged": Rule(
        "service {service} is in maintenance, so it is not restarted or moved",
        "to end maintenance, run {command}",
        "totemctl service maintenance off {service}",
        "end_service_maintenance",
    ),
    "service_failover.needs": Rule(
        "service {service} could not restart or fail over, because it starts after {needed}, which is stopped",
        "run {command}",
        "totemctl service start {needed}",
    ),
    "service_failover.memory": Rule(
        "the loss of {nodes}{others} would leave {missing} too little memory for {what}",
        "add memory or a node, stop services, or reduce the memory of services and guests",
    ),
    "service_failover.overcommitted": Rule(
        "{nodes} lacks {missing} of memory now: its services need {needed}, and it has {capacity} for them",
        "make room on that node{cure:also}",
    ),
    "step.relieve": Rule(
        "", "run `{command}`, which moves {service} to {to:node}", "totemctl service move {service} {to}"
    ),
    "step.rebalance": Rule(
        "",
        "run `{command}`, which moves {what} off that node, and may move others",
        "totemctl service rebalance",
        "rebalance_services",
    ),
    "step.add_memory": Rule(
        "",
        "stop a service or add memory, as no other node can take enough of them; or undrain or add a node, "
        "and run `totemctl service rebalance`",
    ),
    "service_failover.disks": Rule(
        "service {service} could not fail over: without its node, too few replicas of the shared files could "
        "write, because the disk of {nodes} fails",
        "fix that disk; `{command}` shows the fault",
        "totemctl files status",
        follows=("files_disk", "state_disk", "restart"),
    ),
    "service_failover.unfenced": Rule(
        "service {service} cannot be taken over safely from {nodes}: {text}",
        *_DETAILS,
        manual="services.md#what-needs-fencing",
    ),
    "service_failover.no_takeover": Rule(_NO_TAKEOVER, *_DETAILS),
    "service_failover.voters": Rule(
        _NO_TAKEOVER,
        "give the nodes equal votes, and add a witness or a third node to two; see `{command}`",
        "totemctl cluster witness --help",
        manual="services.md#when-there-is-no-automatic-takeover",
    ),
    "service_failover.votes": Rule(
        _NO_TAKEOVER,
        "restore the missing votes; `{command}` shows them",
        "totemctl cluster status",
        follows=(*_VOTERS, "quorum_margin"),
    ),
    "service_failover.replicas": Rule(
        _NO_TAKEOVER,
        "bring the missing replicas back; `{command}` shows them",
        "totemctl files status",
        follows=("files_replicas", "witness"),
    ),
    "service_failover.node": Rule(_NO_TAKEOVER, *_DETAILS, follows=("members", "units", "files_replicas")),
    "service_failover.removed": Rule(
        "service {service} has no automatic takeover because its other allowed nodes have left the cluster",
        "allow other nodes with --allow, or all with `{command}`",
        "totemctl service set {service} --clear allow",
    ),
    "service_failover.obstacle": Rule(
        "service {service} cannot run on {obstacles}", *_DETAILS, follows=("members", "units", "files_replicas")
    ),
    "service_failover.warning": Rule("service {service} has a warning on {warnings}", *_DETAILS),
    "service_failover.failed": Rule("service {service} failed recently on {node}: {failure}", *_DETAILS, healed=True),
}
