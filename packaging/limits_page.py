"""Generate docs/limits.md, the one page that lists all ports and limits: `make pages`.

To state a new limit, add a row to one of the tables, with the constant that enforces it.
Then give it a case in tests/limits/test_limits.py.
"""

from collections.abc import Sequence
from typing import Final

from markdown_tables import table
from totemd import limits
from totemd.admin.files import source_bounds
from totemd.admin.firewall import RULESET_MAX_BYTES
from totemd.alerts import programs
from totemd.cli.developer.pcap import FRAME_BYTES_MAX
from totemd.config.knet import DEFAULT_PORT
from totemd.config.model import JOIN_PORT_DEFAULT
from totemd.config.parser import FILE_SIZE_MAX
from totemd.config.quorum import PEER_EXPECTED_VOTES_MAX
from totemd.config.transport import link_port
from totemd.daemon.net.host_prober import UNUSED_PORT_OFFSET
from totemd.diagnosis.doctor.network import PORT_DISTANCE
from totemd.files.core import entry, leased_files, locks, messages, pending, quotas, retention, rights, state
from totemd.files.core.tree import Limits
from totemd.files.mount import rescue
from totemd.files.store import database, history_requests, interface, outbox, server, watching
from totemd.files.store.locks import requests as lock_requests
from totemd.files.store.locks import waits
from totemd.files.store.reads import subtrees
from totemd.firewall.traffic import MIGRATION
from totemd.ha.service_file import lines as service_lines
from totemd.ha.service_file import reading as service_file
from totemd.managed.change import TEXT_MAX_BYTES
from totemd.web.paths import PORT as PAGE_PORT

type Rows = Sequence[tuple[str, str, str]]


def count(value: int) -> str:
    """Format a number in groups of three digits."""
    return f"{value:,}".replace(",", " ")


def size(value: int) -> str:
    """Format a number of bytes in the largest unit that divides it."""
    for unit, unit_bytes in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
        if value % unit_bytes == 0:
            return f"{value // unit_bytes} {unit}"
    return f"{count(value)} bytes"


def duration(value_s: float) -> str:
    """Format a time in days or seconds."""
    return f"{value_s / 86400:g} days" if value_s >= 86400 else f"{value_s:g} s"


PORTS: Final = (
    (f"UDP {DEFAULT_PORT}", f"the ring; `transport: udp` sends from {DEFAULT_PORT - 1}", "`mcastport`"),
    (
        f"UDP {link_port(DEFAULT_PORT, 1)}, {link_port(DEFAULT_PORT, 2)} ...",
        (
            "links 1, 2 ... of a managed cluster with [several networks](clusters.md#several-networks); "
            f"`transport: udp` sends from {link_port(DEFAULT_PORT, 1) - 1}, {link_port(DEFAULT_PORT, 2) - 1} ..."
        ),
        "`mcastport`",
    ),
    (
        f"UDP {DEFAULT_PORT + 1}, {DEFAULT_PORT + 2} ...",
        "links 1, 2 ... with `transport: knet`",
        "the link's `mcastport`",
    ),
    (
        f"UDP and TCP {DEFAULT_PORT + UNUSED_PORT_OFFSET}",
        "probes of an unresponsive host; nothing listens",
        "`mcastport`",
    ),
    (f"TCP {JOIN_PORT_DEFAULT}", "joining nodes and witnesses; open while a ticket is valid", "`join_port`"),
    (
        f"TCP {limits.WITNESS_PORT_DEFAULT}",
        "on a witness only: connections from the nodes",
        "`witness serve --port`",
    ),
    (
        f"UDP {DEFAULT_PORT + PORT_DISTANCE}",
        "`totemctl doctor` while it runs; further links use the same offset from their ports",
        "`doctor --port`",
    ),
    (
        f"TCP {MIGRATION.first} to {MIGRATION.last}",
        "[live migration](virtual-machines.md#network), also on a `--migration-network`; open during a move",
        "",
    ),
    (f"TCP {PAGE_PORT}", "the [web UI](web.md); local connections only by default", "`web enable --port`"),
)

CLUSTER: Final[Rows] = (
    (
        "Nodes in a ring",
        count(limits.PROCESSOR_COUNT_MAX),
        "designed for 2 to 32; tested with up to 32 daemons on one host",
    ),
    ("Votes of a node in a managed cluster", count(limits.VOTES_MAX), ""),
    ("Removed nodes that a cluster remembers", count(limits.REMOVED_NODES_MAX), "beyond that the oldest is forgotten"),
    ("Lifetime of a ticket", duration(limits.TICKET_TTL_MAX_S), ""),
    ("Nodes that join with one ticket", count(limits.TICKET_USES_MAX), ""),
    ("Clusters per witness", count(limits.WITNESS_CLUSTERS_MAX), ""),
    ("Message size", size(limits.CPG_DATA_MAX), "libcpg fragments larger messages itself"),
    ("Length of a process group name", size(limits.CPG_NAME_MAX), ""),
    ("Group memberships per node", count(limits.CPG_PROCESSES_PER_NODE_MAX), ""),
    ("Group memberships per cluster", count(limits.CPG_PROCESSES_MAX), ""),
    (
        "Clients of the native socket",
        count(limits.CLIENTS_MAX),
        "fewer if the daemon's open file limit is low; 16 more are reserved for processes with under 4 connections",
    ),
    ("Clients of corosync's libraries", count(limits.QB_CLIENTS_MAX), "each uses 3 MiB of shared memory"),
    ("Subscriptions and groups per connection", count(limits.SUBSCRIPTIONS_MAX), ""),
    (
        "Remembered [change ids](http-api.md#repeating-a-change)",
        count(limits.TASKS_KEPT_MAX),
        "each is kept for an hour; its compressed result may take 128 KiB, and all results 2 MiB",
    ),
    (
        "API tokens",
        count(limits.API_TOKENS_MAX),
        "not counting revoked ones; an expired token is kept for at least a day",
    ),
    (
        "Connections of read-only users",
        count(limits.READERS_MAX),
        f"in total, with {limits.READER_SUBSCRIPTIONS_MAX} subscriptions each",
    ),
    (
        "Connections of [applications](installation.md#client-access)",
        count(limits.APPLICATIONS_MAX),
        (
            f"per node, with {limits.APPLICATION_SUBSCRIPTIONS_MAX} groups and subscriptions each; "
            "a candidate of an election takes one"
        ),
    ),
    ("Trackers of the cmap", count(limits.CMAP_TRACKERS_MAX), f"{count(limits.QB_TRACKERS_MAX)} per connection"),
    ("Open iterators per connection", count(limits.QB_ITERATORS_MAX), f"in libcmap; {limits.ITERATIONS_MAX} in libcpg"),
    (
        "Output buffered for a client that does not read",
        size(limits.CLIENT_BACKLOG_BYTES_MAX),
        f"applies after {limits.CLIENT_SILENCE_MAX_S:g} s without a read",
    ),
    (
        "Output buffered for a client that reads",
        size(limits.READING_CLIENT_BACKLOG_BYTES_MAX),
        (
            "senders are not slowed, on any node. Beyond the limit the client is disconnected, "
            "and [health](health.md#slow_clients) names it. It gets `CutOff` with the reason, "
            "or only `ConnectionLost` if its socket has no room for that"
        ),
    ),
    (
        "The same for a client of corosync's libraries, or for the store",
        size(limits.CLIENTS_BACKLOG_BYTES_MAX),
        (
            "corosync has no limit, so only the next one holds. "
            f"Above {size(limits.QB_UNREAD_BYTES)}, a libcpg client sends no faster than it reads"
        ),
    ),
    (
        "Output buffered for all clients",
        size(limits.CLIENTS_BACKLOG_BYTES_MAX),
        (
            f"or 1/{limits.CLIENTS_BACKLOG_MEMORY_DIVISOR} of the host's or cgroup's memory if that is less, "
            "but at least the limit for one client; beyond that the client with the largest backlog is disconnected"
        ),
    ),
    (
        "Cluster history per node",
        size(limits.HISTORY_BYTES_PER_NODE_MAX),
        "a few hundred events; the oldest are dropped first",
    ),
    ("Size of the entries that clients add to a node's member record", size(limits.CLIENT_ENTRIES_BYTES_MAX), ""),
    ("Keys in the configuration map (cmap)", count(limits.CMAP_KEYS_MAX), ""),
    ("Length of a cmap key", count(limits.CMAP_KEY_MAX), "characters"),
    ("Size of a cmap value", size(limits.CMAP_VALUE_MAX), ""),
    ("Total size of cmap keys and values", size(limits.CMAP_BYTES_MAX), ""),
    (
        "Expected votes in a ring with corosync nodes",
        count(PEER_EXPECTED_VOTES_MAX),
        "more would need a quorum above 255, which overflows an 8-bit field in corosync",
    ),
    (
        "Alert handlers",
        count(programs.PROGRAMS_MAX),
        f"each may run for {duration(programs.TIME_MAX_S)}, and print {size(programs.OUTPUT_MAX)}",
    ),
)

FILES: Final[Rows] = (
    ("File size", size(Limits().file_bytes), "`totemctl files limits --file N` lowers it"),
    (
        "Total size",
        size(Limits().total_bytes),
        f"`totemctl files limits --total N` raises it, up to {size(state.LIMITS_MAX.total_bytes)}",
    ),
    (
        "Files, directories and links",
        count(Limits().entries),
        f"`totemctl files limits --entries N` raises it, up to {count(state.LIMITS_MAX.entries)}",
    ),
    ("Directories with a [quota](files.md#quotas)", count(quotas.QUOTAS_MAX), ""),
    ("Replicas", count(state.REPLICAS_MAX), ""),
    ("Length of a path", size(entry.PATH_BYTES_MAX), f"{size(entry.NAME_BYTES_MAX)} for each name"),
    ("Directory depth", count(entry.DEPTH_MAX), ""),
    (
        "Steps of one transaction",
        count(limits.FILES_STEPS_MAX),
        f"with {size(limits.FRAME_SIZE_MAX)} of contents and paths",
    ),
    (
        "Entries in one `read_tree`, or in a directory that is moved or removed",
        count(rights.RECURSIVE_ENTRIES_MAX),
        "for users other than root",
    ),
    (
        "Queued writes on one node",
        size(pending.PENDING_BYTES_MAX),
        f"or 1/32 of its memory if that is less, and {count(pending.PENDING_MAX)} writes; further ones get `busy`",
    ),
    (
        "[Older versions](file-backup.md#older-versions) on each node",
        size(database.OLD_BYTES_MAX),
        (
            f"for {duration(retention.RETENTION_S)}, on at most {100 * database.OLD_DISK_SHARE:g} % of the disk; "
            f"{count(history_requests.OLD_MAX)} of one path are listed"
        ),
    ),
    (
        "[Rescued files](mount.md#rescued-files) on each node",
        count(rescue.FILES_MAX),
        f"with {size(rescue.BYTES_MAX)}, for root; as much again for all other users",
    ),
    ("Lines in the cluster log", count(messages.LOG_MAX), f"of {count(messages.LOG_TEXT_MAX)} characters each"),
    ("Values that a node publishes", count(messages.VALUES_MAX), f"with {size(messages.VALUES_BYTES_MAX)} in total"),
)

FILES_CLIENTS: Final[Rows] = (
    (
        "Connections of one user",
        count(server.USER_CONNECTIONS_MAX),
        (
            f"{count(server.CONNECTIONS_MAX)} for all users; only the store's open file limit applies to root. "
            "Each watch of the blocking client takes one"
        ),
    ),
    ("Watches on one connection", count(interface.SUBSCRIPTIONS_MAX), "also for root"),
    (
        "Watches of one user",
        count(interface.USER_SUBSCRIPTIONS_MAX),
        f"{count(interface.USERS_SUBSCRIPTIONS_MAX)} for all users",
    ),
    (
        "Unread changes of one connection",
        size(outbox.EVENTS_BYTES_MAX),
        "beyond that, a watch reports the change `all` instead; also for root",
    ),
    (
        "Changes that a watch can catch up on",
        count(watching.EVENTS_MAX),
        "of all files; after a longer absence, it reports `all`; also for root",
    ),
    (
        "Writes after which `outcome` may no longer know a write",
        count(state.OUTCOMES_MAX),
        "of the whole cluster, including renewals of locks; also for root",
    ),
    ("Requests in progress on one connection", count(server.REQUESTS_MAX), "further ones wait; also for root"),
    ("Writes of one user in progress", count(server.CHANGES_MAX), "further ones wait"),
    (
        "Unfinished `read_tree` calls of one user",
        count(subtrees.USER_READS_MAX),
        f"with {size(subtrees.USER_BYTES_MAX)}",
    ),
    ("Unanswered lock requests of one user", count(waits.USER_REQUESTS_MAX), "of each kind; further ones get `busy`"),
)

LOCKS: Final[Rows] = (
    ("Locks and leases", count(locks.LOCKS_MAX), f"the last {count(lock_requests.ROOT_LOCKS)} only for root"),
    ("Locks and leases of one user other than root", count(lock_requests.USER_LOCKS_MAX), ""),
    ("Length of a lock's name", size(locks.NAME_BYTES_MAX), ""),
    ("Time of a lease", duration(locks.LEASE_MS[1] / 1000), f"at least {duration(locks.LEASE_MS[0] / 1000)}"),
    ("Waiters for one lock", count(locks.WAITERS_MAX), f"{count(locks.WAITING_MAX)} for all locks"),
    (
        "Leased files",
        count(leased_files.LEASED_FILES_MAX),
        f"{count(leased_files.FILES_PER_LEASE_MAX)} per lease",
    ),
    ("Length of a leader's value", count(limits.ELECTION_VALUE_MAX), "characters"),
)

SERVICES: Final[Rows] = (
    ("Services in a cluster", count(limits.SERVICES_MAX), ""),
    ("Length of a service's name", "63", "characters"),
    ("Units and addresses of a service", count(limits.SERVICE_PARTS_MAX), ""),
    ("`--shared` units of a service", count(limits.SERVICE_PARTS_MAX), ""),
    ("Named payloads of a service", count(limits.SERVICE_PARTS_MAX), ""),
    ("Services that one starts after", count(limits.SERVICE_RELATIONS_MAX), "and as many that it is kept apart from"),
    ("Acknowledged warnings of a service", count(limits.SERVICE_ACKNOWLEDGED_MAX), ""),
    ("A check's URL or command", count(limits.SERVICE_COMMAND_MAX), "characters, on one line"),
    ("`--check-interval`, `--check-timeout`", "1 hour", "at least 0.1 s"),
    ("`--check-failures`", "1 000", "at least 1"),
    ("`--startup-time`, `--stop-limit`", "1 day", "at least 1 s"),
    ("`--restart-wait`", "1 day", ""),
    ("`--stall-timeout`", "1 day", "0, or at least 20 s"),
)

INPUT: Final[Rows] = (
    (
        "Files of services",
        size(service_file.FILE_BYTES_MAX),
        (
            f"together; each with {count(service_lines.ELEMENTS_MAX)} keys and brackets, "
            f"{count(service_lines.ITEMS_MAX)} items in lists, "
            f"and {count(service_file.LINE_LENGTH_MAX)} characters in a line"
        ),
    ),
    ("corosync.conf", size(FILE_SIZE_MAX), f"{size(TEXT_MAX_BYTES)} in a managed cluster"),
    ("Firewall ruleset", size(RULESET_MAX_BYTES), ""),
    (
        "Source of `files import` and `files put -r`",
        "the limits of the shared files",
        "and the reserved room; what `--without-private` skips counts too. An entry needs 2 KiB of memory",
    ),
    (
        "Extended headers of an archive",
        size(source_bounds.HEADER_BYTES_MAX),
        f"and {size(source_bounds.HEADER_BYTES_EACH)} for each entry",
    ),
    ("Frame of a capture", size(FRAME_BYTES_MAX), "`totemctl decode` reads one frame at a time"),
)

HTTP_API: Final[Rows] = (
    ("Request body", "1 MiB", "within 30 s"),
    (
        "Requests per second",
        "50",
        "in bursts of 200, for each token; requests without a valid token are counted per client address",
    ),
    ("Ordinary requests in progress", "32", "per node"),
    ("Event streams and requests for locks in progress", "32", "per node"),
    (
        "Idle time of a connection",
        "5 s",
        "a request that arrives just as it closes is not carried out, so you can send it again",
    ),
    ("Locks in the cluster at which an operator gets no more", "5 000", ""),
    ("Backups at once", "2", "per node, each made within 15 minutes"),
    ("Duration of a request", "100 s", "20 minutes for a cluster shutdown"),
    ("Wait for a lock", "60 s", ""),
)

SECTIONS: Final = (
    ("Cluster and daemon", "", CLUSTER),
    ("Shared files", "The cluster's own records have [reserved room](files.md#limits) beyond these.", FILES),
    (
        "Clients of the shared files",
        'These apply on each node. "User" means a user other than root.',
        FILES_CLIENTS,
    ),
    ("Locks, leases and elections", "", LOCKS),
    ("Services", "See also [what a service can consist of](service-reference.md#limits).", SERVICES),
    ("Input files", "Larger input is refused before it is parsed, also from a pipe or in compressed form.", INPUT),
    ("HTTP API", "", HTTP_API),
)


def limits_page() -> str:
    """Return the text of docs/limits.md."""
    lines = ["# Ports and limits", "", "## Ports", ""]
    lines += ["All ports except the last are used between the nodes, on their ring addresses.", ""]
    lines += [*table(("port", "used for", "changed by"), PORTS), ""]
    lines += [
        "To open these ports in [firewalld, ufw or nftables](firewall.md#firewalld-ufw-and-other-rules), run",
        "`totemctl doctor` as root on each host, and then the command that it prints. A command that is printed for",
        "another host uses firewalld's default zone: add `--zone` if that host's interface is in a different zone.",
        "",
        "Local clients connect to `/run/totemd/totemd.sock`, and to `/run/totemd-files/files.sock` for the shared",
        "files. corosync's libraries use their own sockets.",
        "",
        "## Limits",
    ]
    for title, introduction, rows in SECTIONS:
        lines += ["", f"### {title}", ""]
        if introduction:
            lines += [introduction, ""]
        lines += table(("limit", "maximum", "remark"), rows)
    return "\n".join(lines) + "\n"
