"""The rules for mounts, latency, and each host's files, units and resources."""

from typing import Final

from totemd.diagnosis.rules.ring import DOCTOR
from totemd.diagnosis.rules.rule import Outcome, Rule

_RENEW: Final = (
    "copy a renewed one over the files of --certificate and --key, and restart totemd-web; "
    "without these options, `{command}` there says why the renewal fails"
)
_RUN: Final = "run `{command}` on {nodes}"
_NO_RESTART: Final = "the daemon of {nodes} would not start again: {error}"
_COPY_KEY: Final = "copy {path} from another node to {nodes}, with its owner and mode"
_WRITABLE: Final = (
    "chattr -R -i {path:quoted}; chown -R --reference={path:quoted} {path:quoted}; chmod -R u+rwX {path:quoted}"
)
_REMOUNT: Final = (
    "check `dmesg` for disk errors, then " + _RUN,
    'mount -o remount,rw "$(findmnt -no TARGET -T {path:quoted})"',
)
_FREE_INODES: Final = "delete some files on {nodes}; `{command}` shows the usage", "df -i {path:quoted}"
_MOUNT: Final = "the mount point {path} of the shared files on {nodes} {fault}{error}"
_WITNESS_DISK: Final = "the witness at {witness.address} cannot vote, because it cannot write its state: "
_HOLDER: Final = "; process {usage.pid} ({program}) holds {usage.held} of them"
_CLOSE: Final = (
    "restart or stop the program that holds them; `{command}` on {nodes} shows it",
    "ps -o pid,user,unit,args -p {usage.pid}",
)
_STORE_FAULTS: Final = ("members", "files_store", "files_replicas", "units")
_DISK_FAULTS: Final = ("state_disk", "files_disk")
_DELAYS: Final = ("files_disk", "links", "members", "daemon_warnings", "ring_stability")
_UNREACHED: Final = "service {service} runs on {owner:node}, but cannot be reached from {nodes}"
_OPEN_PORT: Final = (
    (
        "allow the port in the firewalls of {owner:node}, the other nodes and the network ({ports:tcp}); "
        "if it is only for clients, run `{command}`"
    ),
    "totemctl service acknowledge {service} {warning:quoted}",
)
_CLOSED: Final = "the cluster's firewall closes service {service} on {nodes} to all clients (TCP port {ports})"
_ADMIT: Final = (
    "add `{rule}` at the start of the ruleset's {hook} chain, and run `{command}`; or run `totemctl firewall disable`",
    "totemctl firewall set FILE",
)

RULES: Final = {
    "unknown.host": Rule(
        "{nodes} {nodes:has|have} not finished inspecting {nodes:its host|their hosts}",
        "run the check again; if this lasts, look there for a hung disk or name lookup with `{command}`",
        "dmesg",
        outcome=Outcome.UNKNOWN,
    ),
    "files_mount": Rule(_MOUNT, _RUN, "systemctl restart totemd-files-mount", follows=_STORE_FAULTS),
    "files_mount.by_hand": Rule(
        _MOUNT,
        "stop that mount's processes, then " + _RUN,
        "totemd-files mount {path:quoted}",
        follows=_STORE_FAULTS,
    ),
    "latency": Rule(
        "{symptom}, although round trips in the network are quick",
        "look for an overloaded host with `{command}`, and for a slow link with `" + DOCTOR + "` on two nodes at once",
        "totemctl node usage",
        follows=(*_DELAYS, "ring_progress", "files_writable", "host_resources"),
    ),
    "latency.flood": Rule(
        "process {pid} ({program}) on {nodes} floods the shared files: about {waiting_mib} MiB of its writes wait",
        "stop that process, unless the load is intended; `{command}` there shows it",
        "ps -fp {pid}",
    ),
    "latency.cpu": Rule(
        "{nodes} {nodes:is|are} short of CPU time, and {symptom}",
        "add CPUs, reduce the load there or on the hypervisor, or raise the daemon's CPU quota; `{command}` shows "
        "each node's load",
        "totemctl node usage",
        root_cause="overload",
        follows=("slow_member",),
    ),
    "latency.network": Rule(
        "the network of {nodes} is congested or slow: a round trip takes {round_trip_ms:.0f} ms, and {symptom}",
        "stop the other traffic on that link, or move the cluster to a network of its own; `{command}` there shows "
        "the queues",
        "tc -s qdisc",
        root_cause="delay",
        follows=("links", "slow_member"),
    ),
    # What the next start needs
    "restart": Rule("{path} on {nodes} is not as the daemon needs it: {error}", _RUN, DOCTOR),
    "restart.configuration_invalid": Rule(
        _NO_RESTART,
        "correct {path} on {nodes}, or copy it from another node; `{command}` checks it",
        "totemd -t",
        follows=("configuration_file",),
    ),
    "restart.configuration_not_loaded": Rule(
        "{path} on {nodes} differs from what the daemon runs with, and would take effect at its next start",
        "restore the file or, once all nodes have it, " + _RUN,
        "totemctl reload",
        "reload",
        follows=("configuration_file",),
    ),
    "restart.configuration_edited": Rule(
        "{path} on {nodes} {error}",
        "to discard the edit, " + _RUN + ", and the daemon writes the file again. "
        "`totemctl cluster config apply --help` tells how to keep it instead",
        "mv --backup=numbered {path:quoted} {path:quoted}.edited",
        follows=("configuration_file",),
    ),
    "restart.configuration_unwritable": Rule(
        "{nodes} could not store a change of the configuration: {error}",
        _RUN + ", unless its file system is read-only",
        "chattr -i {path:quoted}; systemd-tmpfiles --create --prefix={path:quoted}",
        follows=_DISK_FAULTS,
    ),
    "restart.key_unusable": Rule(_NO_RESTART, _COPY_KEY),
    "restart.key_changed": Rule(
        "{path} on {nodes} no longer holds the key that the daemon uses, so the node could not rejoin after a restart",
        _COPY_KEY,
    ),
    "restart.only_key": Rule(
        "{path} on {nodes} no longer holds the key that the daemon uses",
        "as no other node shares the key, " + _RUN + ", then `systemctl restart {daemon}` there",
        "rm -f {path:quoted} && totemctl cluster keygen {path:quoted}",
    ),
    "restart.identity": Rule(
        _NO_RESTART,
        "restore {path} from a copy, or else run `{command}` on {nodes}, then `totemctl why` there",
        "systemctl restart {daemon}",
        manual="troubleshooting.md#damaged-files",
    ),
    "restart.versions_damaged": Rule(
        _NO_RESTART,
        "make sure that all other nodes are running, then " + _RUN,
        "systemctl stop {daemon} && mv --backup=numbered -T {path:quoted} {path:quoted}.damaged~; "
        "systemctl start {daemon}",
        manual="troubleshooting.md#damaged-files",
    ),
    "restart.state_missing": Rule(
        "the state directory {path} of {nodes} is missing", _RUN, "systemctl restart {daemon}", follows=_DISK_FAULTS
    ),
    "restart.state_read_only": Rule(
        "{path} on {nodes} is on a read-only file system, so its daemon would not survive a restart",
        *_REMOUNT,
        follows=_DISK_FAULTS,
    ),
    "restart.state_unwritable": Rule(
        "the daemon of {nodes} cannot store its state, and would not survive a restart: {error}",
        _RUN,
        _WRITABLE,
        follows=_DISK_FAULTS,
    ),
    "restart.state_failing": Rule(
        "the daemon of {nodes} cannot store its state, and would not survive a restart: {error}",
        "fix the disk of {path}; `{command}` there shows its errors",
        "dmesg",
        follows=_DISK_FAULTS,
    ),
    "restart.masked": Rule("{unit} is masked on {nodes}, so it would not start again", _RUN, "systemctl unmask {unit}"),
    "restart.disabled": Rule(
        "{unit} is not enabled on {nodes}, so it would not start at boot", _RUN, "systemctl enable {unit}"
    ),
    "units.stopped": Rule(
        "{unit} is enabled on {nodes}, but is not running",
        _RUN + "; if it fails again, `journalctl -u {unit}` there says why",
        "systemctl restart {unit}",
    ),
    "units.failing": Rule("{unit} fails on {nodes}: {error}", "correct that, then " + _RUN, "systemctl restart {unit}"),
    "units.crash_loop": Rule(
        "{unit} on {nodes} has crashed or been killed {count} times in ten minutes",
        "on {nodes}, read `{command}`, and check `dmesg` for the out-of-memory killer",
        "journalctl -u {unit}",
    ),
    "web_certificate": Rule(
        "the certificate of the web UI on {nodes} has expired, so browsers and API clients refuse it",
        _RENEW,
        "systemctl status totemd-web",
        follows=("clock_skew",),
    ),
    "web_certificate.expiring": Rule(
        "the certificate of the web UI on {nodes} expires within {left}",
        _RENEW,
        "systemctl status totemd-web",
        follows=("clock_skew",),
    ),
    "web_authority": Rule(
        "the certificate authority of the web UI {problem}",
        "if this host's date is right, run `{command}`, and import the new authority into browsers and API clients",
        "totemctl web enable --new-authority",
        follows=("clock_skew",),
    ),
    "api_tokens": Rule(
        "a long-lived API token expires within {left}",
        "find it with `{command}`, give its users a new token, and revoke it",
        "totemctl token list",
        follows=("clock_skew",),
    ),
    "units.frozen": Rule(
        "{unit} on {nodes} is frozen or suspended",
        _RUN + "; if it was frozen, run `systemctl thaw {unit}` there",
        "systemctl kill --signal=CONT {unit}",
    ),
    "host_resources.disk": Rule(
        "the disk of {path} on {nodes} is full: {free_mib} MiB are left",
        "free some space there; `{command}` shows the usage",
        "df -h {path:quoted}",
        follows=_DISK_FAULTS,
    ),
    "host_resources.inodes": Rule(
        "no inodes are left on the disk of {path} on {nodes}", *_FREE_INODES, follows=_DISK_FAULTS
    ),
    "host_resources.shared_memory": Rule(
        "clients of corosync's libraries cannot connect on {nodes}: {error}",
        "make it a writable tmpfs with mode 1777 and free space; `{command}` there shows its state",
        "df -h /dev/shm; ls -ld /dev/shm",
    ),
    "host_resources.log": Rule(
        "the daemon of {nodes} {error}",
        "set `logfile` to a file in /var/log/totemd that its user may write, or `to_logfile: no`; then " + _RUN,
        "systemctl restart {daemon}",
    ),
    "host_resources.memory": Rule(
        "{nodes} is out of memory: {free_mib} MiB are available",
        "stop or limit the largest process there; `{command}` lists it first",
        "ps -eo pid,rss,comm --sort=-rss",
    ),
    "host_resources.allocation": Rule(
        "{nodes} refuses more memory to {programs}",
        "raise the unit's LimitAS=, if it has one, or stop the largest process there; `{command}` lists it first",
        "ps -eo pid,vsz,comm --sort=-vsz",
    ),
    "host_resources.tasks": Rule(
        "{nodes} is out of tasks: {programs} cannot start threads or processes",
        "raise the limit, or stop the program with the most threads or processes there; `{command}` lists them",
        "ps -eo pid,nlwp,comm --sort=-nlwp",
    ),
    "host_resources.descriptors": Rule(
        "{nodes} is out of file descriptors: {programs} cannot open files or accept clients",
        "raise the unit's LimitNOFILE=, or fs.file-max if the first number of `{command}` is near the last",
        "sysctl fs.file-nr",
    ),
    "connections": Rule(
        "{server} on {nodes} has {usage.open} connections, near its limit of {usage.limit}{users}" + _HOLDER, *_CLOSE
    ),
    "connections.denied": Rule(
        "the daemon of {nodes} keeps refusing {client}",
        "stop that program, or add its user to the configuration's section readers, applications or uidgid",
        manual="installation.md#client-access",
    ),
    "connections.full": Rule(
        "{server} on {nodes} has reached its limit of {usage.limit} connections{users}" + _HOLDER, *_CLOSE
    ),
    "files_store.connections": Rule(
        "the shared files accept no new clients on this node: {error}",
        "restart or stop the programs that hold the connections; `{command}` lists the processes with Unix sockets",
        "ss -xp",
    ),
    # The witness's disk
    "witness.read_only": Rule(
        _WITNESS_DISK + "{path} is on a read-only file system",
        "on the witness, check `dmesg` for disk errors, then run `{command}`",
        _REMOUNT[1],
    ),
    "witness.full": Rule(
        _WITNESS_DISK + "the disk of {path} is full",
        "free some space on the witness; `{command}` there shows the usage",
        "df -h {path:quoted}; df -i {path:quoted}",
    ),
    "witness.unwritable": Rule(
        _WITNESS_DISK + "{error}",
        "on the witness, check `dmesg` for disk errors, and the owner, mode and attributes of the files: {command}",
        "ls -la {path:quoted}/; lsattr -a {path:quoted}/",
    ),
    # The replica's directory, before a write has failed
    "files_disk.read_only": Rule("the replica's directory {path} on {nodes} is on a read-only file system", *_REMOUNT),
    "files_disk.no_inodes": Rule("no inodes are left for the replica in {path} on {nodes}", *_FREE_INODES),
    "files_disk.unwritable": Rule(
        "totemd-files on {nodes} may not write the replica's files in {path}", _RUN, _WRITABLE
    ),
    "files_disk.missing": Rule(
        "the replica's files have been removed from {path} on {nodes}, and last only until totemd-files stops",
        "if another node has an intact replica, " + _RUN + ". Otherwise make a backup first",
        "systemctl restart totemd-files",
    ),
    # The cluster-wide firewall
    "firewall_rules": Rule(
        "the firewall's ruleset is not applied on {nodes}: {error}",
        "fix that, or store a valid ruleset with `totemctl firewall set FILE`; then run `{command}` there",
        "totemctl firewall apply",
    ),
    "firewall_rules.behind": Rule(
        "{nodes} {nodes:has|have} not followed the last change of the firewall",
        "upgrade totemd there if it has no firewall command; otherwise run `{command}` there",
        "systemctl restart totemd-firewall.path totemd-files",
    ),
    "firewall_rules.web": Rule(
        "the cluster's firewall closes the web UI on {nodes} to all clients (TCP port {ports})", *_ADMIT
    ),
    "firewall_rules.mirror": Rule(
        "the cluster's firewall on {nodes} keeps DRBD resource {what} of service {service} from reconnecting", *_ADMIT
    ),
    "firewall_rules.closed": Rule(_CLOSED, *_ADMIT),
    # Services
    "services.closed": Rule(_CLOSED, *_ADMIT, root_cause="firewall_rules"),
    "services.frozen": Rule(
        "service {service} does not work on {nodes}: {text}",
        _RUN + "; if it was frozen, run `systemctl thaw {what:quoted}` there",
        "systemctl kill --signal=CONT {what:quoted}",
    ),
    "services.frozen_disk": Rule(
        "service {service} cannot write on {nodes}: {text}",
        "fix the replication link, or what keeps the shared files read-only; see `{command}`",
        "totemctl files status",
    ),
    "service_failover.outdated": Rule(
        "the disk of {what} on {nodes} may lack writes that its DRBD peer has",
        "start the other server, and wait for the resync; `{command}` shows its progress",
        "cat /proc/drbd",
    ),
    "services.stalled_disk": Rule(
        "the IO of service {service} stands still on {nodes}: {text}",
        "check that disk and the path to it; see `{command}` on its host",
        "journalctl --dmesg",
    ),
    "service_failover.stalled_disk": Rule(
        "service {service} cannot fail over to {nodes}: {text}",
        "fix or replace that disk; see `{command}` on its host",
        "journalctl --dmesg",
    ),
    "service_failover.replication": Rule(
        "the data of service {service} are not mirrored; on {nodes}, {text}",
        "fix the link or the disk, and wait for the resync; `{command}` there shows its progress",
        "drbdadm status {what:quoted}",
    ),
    "services.differences": Rule(
        "one copy of the data of service {service} may be damaged; on {nodes}, {text}",
        "see `dmesg` for the sectors; to keep the disk of a standby that is ready, first run `{command}`",
        "totemctl service move {service}",
    ),
    "services.overwritten": Rule(
        "both copies of the data of service {service} may be damaged; on {nodes}, {text}",
        "restore damaged files from a backup; `{command}` shows the sectors, and the direction of the resync",
        "journalctl _TRANSPORT=kernel --grep drbd",
    ),
    "services.misjudged_disk": Rule(
        "service {service} is about to lose its latest writes; on {nodes}, {text}",
        "run those commands before you reboot that node or stop the service; `{command}` shows how DRBD has decided",
        "journalctl _TRANSPORT=kernel --grep drbd",
    ),
    "service_failover.drbd_settings": Rule(
        "service {service} may not survive the next fault; on {nodes}, {text}",
        "correct DRBD's files there; `{command}` checks their syntax",
        "drbdadm dump all",
    ),
    "services.shared": Rule(
        "service {service} on {nodes} may damage another guest: {text}",
        "stop the guest that should not have it; for this one, run `{command}`",
        "totemctl service stop {service}",
    ),
    "services.paused": Rule(
        "service {service} does not work on {nodes}: {text}",
        "remove the cause; if the guest cannot continue, run `{command}`, which loses its memory",
        "totemctl service restart {service}",
    ),
    "services.unloadable": Rule(
        "service {service} is down, because no node can resume its guest ({warning}): {text}",
        "remove the cause, or give up the guest's memory and boot it with `{command}`",
        "totemctl service start {service} --discard-memory",
    ),
    "services.replaced_image": Rule(
        "service {service} may lose data on {nodes}: {text}",
        "keep it running until you have that file, or can do without it; `{command}` shows the details",
        "totemctl service status {service}",
    ),
    "services.condition": Rule(
        "service {service} does not work on {nodes}: {text}",
        "remove the cause; `{command}` shows the details",
        "totemctl service status {service}",
    ),
    "services.not_listening": Rule(
        "service {service} refuses its clients on {nodes}: {text}",
        "correct its configuration, and run `{command}`; if no client is meant to connect there, "
        "run `totemctl service acknowledge {service} {warning:quoted}`",
        "totemctl service restart {service}",
        manual="listening.md",
    ),
    "unknown.listeners": Rule(
        "cannot tell whether service {service} takes clients on {nodes}: {text}",
        "give it a --check that asks {what}, or try it from a client and run `{command}`",
        "totemctl service acknowledge {service} {warning:quoted}",
        manual="listening.md#what-health-says",
        outcome=Outcome.UNKNOWN,
    ),
    "services.no_uplink": Rule(
        "{nodes} has lost the clients' network of service {service}: {text}",
        "check the cable and switch port on {nodes}; the service moves by itself if another node has that network",
        manual="floating-addresses.md#a-lost-cable",
    ),
    "service_work.job": Rule(
        "a job of service {service} does not work: {text}",
        "read `{command}` on the node that ran it; the warning ends when you acknowledge {warning} or, unless the run "
        "was interrupted, with the job's next success",
        "journalctl -u {what:quoted}",
    ),
    "service_work.space": Rule(
        "writes of service {service} on {nodes} may soon fail: {text}",
        "run `{command}` on that node to see what is left",
        "df --human-readable --output=avail,iavail {what:quoted}",
    ),
    "service_work.dead_files": Rule(
        "service {service} on {nodes} has lost its shared files: {text}",
        "run `{command}`, so that it opens them again",
        "totemctl service restart {service}",
    ),
    "services.address_conflict": Rule(
        "clients may not reach service {service} on {nodes}: {text}",
        "remove {what} from that other host, or give the service another address",
        root_cause="address_conflict",
    ),
    "service_failover.missing": Rule(
        "service {service} could not start on {nodes}: {text}",
        "restore what is missing there; if the service provides it itself, run `{command}`",
        "totemctl service acknowledge {service} {warning:quoted}",
    ),
    "service_failover.fence_device": Rule(
        "the fence device of {nodes} fails its test on {text}",
        "fix the device, or store its right parameters (`totemctl fence set NODE FILE`); `{command}` tests it",
        "totemctl fence test {id}",
    ),
    "service_failover.port_taken": Rule(
        "service {service} could not start on {nodes}: {text}",
        "stop that program (`ss -ltnp sport = :{what:quoted}` names it there); if both can share the port, "
        "run `{command}`",
        "totemctl service acknowledge {service} {warning:quoted}",
    ),
    "service_failover.no_gateway": Rule(
        "clients in other subnets cannot reach service {service} when it runs on {nodes}: {text}",
        "restore the default route there; if the clients need none, run `{command}`",
        "totemctl service acknowledge {service} {warning:quoted}",
    ),
    "service_failover.unreachable": Rule(_UNREACHED + ": {text}", *_OPEN_PORT, follows=("firewall_rules",)),
    "services.unreachable": Rule(
        _UNREACHED + ", and no standby reaches it: {text}", *_OPEN_PORT, follows=("firewall_rules",)
    ),
    "service_failover.no_answer": Rule(
        _UNREACHED + ": {text}",
        "check the VLAN, switch port and cable for that network on {owner:node}, then on {nodes}{move:also}",
        undecided="either side may have lost the clients' network",
    ),
    "services.no_answer": Rule(
        "{owner:node} has lost the clients' network of service {service}: {text}, "
        "although {nodes} {nodes:reaches|reach} the gateway",
        "check the VLAN, switch port and cable for that network on {owner:node}{move:also}",
    ),
    "step.move": Rule("", "if clients cannot wait for that, run `{command}`", "totemctl service move {service} {to}"),
    "step.drain": Rule("", "if clients cannot wait for that, run `{command}`", "totemctl node drain {owner}"),
    "service_failover.cut_off": Rule(
        "{nodes} has lost the clients' network of service {service}: {text}",
        "check the VLAN, switch port and cable for that network on {nodes}",
    ),
    "service_failover.packet_size": Rule(
        "large packets are lost between {nodes} and service {service} on {owner:node}: {text}",
        "give these nodes and their switch ports the same MTU; if a firewall drops only large pings, run `{command}`",
        "totemctl service acknowledge {service} {warning:quoted}",
    ),
}
