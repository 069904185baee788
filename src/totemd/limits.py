"""totemd's size and count limits, with the reason for each. Some are needed for corosync compatibility."""

from typing import Final

PROCESSOR_COUNT_MAX: Final = 384
"""Maximum number of members in one ring. corosync accepts no longer list in a join or commit token."""

LINKS_MAX: Final = 8
"""Maximum number of redundant network links of one ring, as in knet."""

RETRANSMIT_ENTRIES_MAX: Final = 30
"""Maximum number of retransmit requests in one token, which must fit corosync's 1500-byte receive buffer."""

SEQUENCE_WINDOW: Final = 16384
"""Maximum number of messages that a ring may have sent but not yet confirmed as received by all members.

corosync fails an assertion if the token's seq is further ahead of its aru.
"""

MESSAGE_SIZE_MAX: Final = 1024 * 1024
"""Maximum size of an application message in bytes. corosync's reassembly buffer is only 64 KiB larger."""

REASSEMBLY_SIZE_MAX: Final = MESSAGE_SIZE_MAX + 65536
"""Maximum size of one sender's partly reassembled message, in bytes."""

NET_MTU_DEFAULT: Final = 1500
"""Default totem.netmtu for udp and udpu, in bytes."""

NET_MTU_DEFAULT_IPV6: Final = 1497
"""Default totem.netmtu over IPv6, whose headers are larger: a full packet still fits a link with an MTU of 1500."""

NET_MTU_DEFAULT_KNET: Final = 65536
"""Default totem.netmtu for knet, which fragments packets itself."""

IP_UDP_HEADERS: Final = {False: 28, True: 48}
"""Size of the IP and UDP headers in bytes, keyed by whether the datagram is IPv6."""

MCAST_HEADER_SIZE: Final = 45
"""Size in bytes of a multicast message's header. A message that is encapsulated for recovery carries two of them."""

SEND_QUEUE_BYTES: Final = 4 * 1024 * 1024
"""Capacity in bytes of a queue of outgoing packets that wait for the Totem token.

There are two such queues: one for ordinary messages, and one for service synchronization after a membership change.
Every queued packet counts as a full-sized one.
"""

DATAGRAM_SIZE_MAX: Final = 65536
"""Largest datagram that is read; UDP cannot carry more."""

MEMBER_RECORD_BYTES_MAX: Final = 4096
"""Maximum size of a member's record. Those of the largest ring fit into SEQUENCE_WINDOW packets of the smallest MTU."""

CLIENT_ENTRIES_BYTES_MAX: Final = 1536
"""The part of a member's record that its clients may fill. A runner's signals take 9 bytes each."""

DAEMON_ENTRIES_BYTES_MAX: Final = MEMBER_RECORD_BYTES_MAX - CLIENT_ENTRIES_BYTES_MAX
"""The part of a member's record that is left for the daemon."""

CPG_NAME_MAX: Final = 128
"""Maximum length of a process group name, in bytes."""

SERVICE_ID_MAX: Final = 63
"""The highest allowed service id. corosync uses the id to index a table of 64 entries without a bounds check."""

STATE_FILE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Maximum size of a file that a service keeps in the state directory."""

SYNC_SERVICES_MAX: Final = 128
"""Maximum number of services (cpg, cmap and so on) that can be synchronized after a membership change.

It is the length of the list in SERVICE_BUILD, the message in which each node announces its services.
"""

CMAP_KEY_MIN: Final = 3
"""Minimum length of a cmap key, in characters."""
CMAP_KEY_MAX: Final = 255
"""Maximum length of a cmap key, in characters."""

CMAP_VALUE_MAX: Final = 16384
"""Maximum size of a cmap value, in bytes."""

CMAP_KEYS_MAX: Final = 100_000
"""Maximum number of cmap keys. Without a limit, clients could exhaust the daemon's memory."""

FRAME_SIZE_MAX: Final = MESSAGE_SIZE_MAX + 65536
"""Maximum size in bytes of one message on totemd's own (non-libqb) client socket."""

FILES_STEPS_MAX: Final = 1000
"""Maximum number of operations in one transaction on the replicated file system."""

# The kernel doubles this value. A large file can then pass in a single write, which saves wakeups of the sending and
# the receiving process.
FILES_BUFFER_BYTES: Final = MESSAGE_SIZE_MAX // 2
"""The buffer size requested for the replicated file system's sockets, in bytes."""

CLIENT_BACKLOG_BYTES_MAX: Final = 32 * 1024 * 1024
"""Maximum number of bytes queued for a client that has stopped reading. Beyond that, it is disconnected."""

# A ring delivers about 70 MB/s, so this covers a pause of three seconds at its full rate.
READING_CLIENT_BACKLOG_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum number of bytes queued for a client that keeps reading. Beyond that, it is disconnected at once.

For the store and the clients of corosync's libraries, only the limit for all clients holds.
"""

# Far longer than any pause of a working client.
CLIENT_SILENCE_MAX_S: Final = 30.0
"""Seconds for which a client with too much queued output may read nothing before the daemon disconnects it."""

CLIENTS_BACKLOG_BYTES_MAX: Final = 1024 * 1024 * 1024
"""Maximum bytes queued for all clients together. Beyond that, the daemon disconnects clients of the user with the
most queued output.
"""

CLIENTS_BACKLOG_MEMORY_DIVISOR: Final = 16
"""On a small host, the limit for all clients is its memory divided by this, but at least the limit for one client."""

QB_UNREAD_BYTES: Final = 16 * 1024 * 1024
"""The bytes of output that may be queued for one libqb client before the daemon throttles that client's multicasts.

Beyond this, the client may send only as fast as it reads its output.
"""

QB_UNREAD_TOGETHER_BYTES: Final = CLIENTS_BACKLOG_BYTES_MAX // 4
"""Total bytes of unread output, over all clients, above which the daemon throttles libqb clients.

A throttled client's multicasts are paused, so that it can read some of its own output first.
"""

CLIENTS_MAX: Final = 1000
"""Maximum number of concurrent connections on totemd's own (non-libqb) client socket."""

SUBSCRIPTIONS_MAX: Final = 1000
"""Maximum number of event subscriptions and joined groups per connection on totemd's own (non-libqb) client socket."""

READERS_MAX: Final = 100
"""Maximum read-only connections on all sockets together, so that read-only users cannot lock others out."""

APPLICATIONS_MAX: Final = 200
"""The same limit for the users in the section `applications`."""

READER_SUBSCRIPTIONS_MAX: Final = 20
"""Maximum subscriptions and joined groups of one connection of a reader."""

APPLICATION_SUBSCRIPTIONS_MAX: Final = 64
"""The same for an application. All of them together cannot use up CPG_PROCESSES_PER_NODE_MAX."""

CPG_DATA_MAX: Final = MESSAGE_SIZE_MAX - 1024
"""Maximum payload of a cpg message in bytes, as in libcpg. With all headers it stays below MESSAGE_SIZE_MAX."""

CPG_PROCESSES_PER_NODE_MAX: Final = 16384
"""Maximum (process, group) pairs of one node. Without a limit, a peer could exhaust our memory with joins."""

CPG_PROCESSES_MAX: Final = 131_072
"""Maximum (process, group) pairs in the whole cluster, which also limits the number of groups."""

CPG_JOIN_LIST_ENTRIES_MAX: Final = 4096
"""Maximum entries (144 bytes each) in one CPG joinlist message. A longer list is sent as several messages."""

CMAP_BYTES_MAX: Final = 64 * 1024 * 1024
"""Total size of all cmap keys and values, beyond which clients cannot add more."""

CMAP_TRACKERS_MAX: Final = 10_000
"""Maximum concurrent cmap trackers. Every change is checked against all of them."""

QB_ITERATORS_MAX: Final = 256
"""Maximum number of open iterators per libcmap connection. Each may hold a copy of all statistics keys."""

QB_TRACKERS_MAX: Final = 1000
"""Maximum trackers of one libcmap connection."""

QB_REPLY_VALUE_MAX: Final = MESSAGE_SIZE_MAX - 40
"""Maximum size in bytes of the value field, including padding, in a reply to libcmap. No client has a larger buffer."""

ITERATIONS_MAX: Final = 32
"""Maximum open group iterations of one libcpg connection. Each holds a list of all groups."""

ZERO_COPY_BUFFERS_MAX: Final = 16
"""Maximum zero-copy buffers of one libcpg connection. Each holds a file descriptor."""

QB_CLIENTS_MAX: Final = 1000
"""Maximum concurrent libqb connections. Each takes seven file descriptors and 3 MiB of shared memory."""

REMOVED_NODES_MAX: Final = 1000
"""Maximum number of removed nodes that the cluster configuration remembers. The oldest entries are dropped first."""

VOTES_MAX: Final = 0x7FFFFFFF
"""Maximum number of quorum votes of one node in a managed cluster (one that replicates its own configuration)."""

TICKET_USES_MAX: Final = 64
"""Maximum number of nodes that can join with one ticket."""

TICKET_TTL_MAX_S: Final = 7 * 86400
"""Maximum lifetime of a join ticket in seconds. While it is valid, a ticket gives as much access as the cluster key."""

# Every node stores all nodes' logs, and they must fit into one state file even in the largest ring.
HISTORY_BYTES_PER_NODE_MAX: Final = 40 * 1024
"""Maximum size in bytes of one node's log of cluster events: enough for a few hundred events."""

HISTORY_EVENT_BYTES_MAX: Final = 12 * 1024
"""Maximum size in bytes of one entry in the log of cluster events. It leaves room to list hundreds of nodes."""

API_ROLES: Final = ("viewer", "operator", "oncall", "admin")
"""The roles of API tokens. Each includes the ones before it."""

TASKS_KEPT_MAX: Final = 1000
TASK_RESULT_BYTES_MAX: Final = 128 * 1024
"""The largest result of a change, compressed, that the daemons keep for a repeat."""
TASK_PROGRESS_MAX: Final = 300

API_TOKENS_MAX: Final = 1000
"""The maximum number of API tokens in a cluster that are not revoked, including those that expired in the last day."""

API_TOKEN_TTL_MAX_S: Final = 3650 * 86400
"""The longest lifetime of an API token that expires."""

WITNESS_PORT_DEFAULT: Final = 5407

WITNESS_CLUSTERS_MAX: Final = 32
"""Maximum number of clusters that one witness serves."""

WITNESS_HANDSHAKES_MAX: Final = 16
"""Maximum number of connections to a witness from peers that it has not recognized as nodes."""

WITNESS_CONNECTIONS_PER_NODE_MAX: Final = 2
"""Maximum connections of one node to its witness: the permanent one, and one that tests a new address."""

SERVICES_MAX: Final = 1024
"""The maximum number of highly available services in a cluster. A node's report on all of them is one file."""

FEW_SERVICES_MAX: Final = 100
"""Up to this many services, a report is always written whole, and the result of a change shows them all."""

SERVICE_RELATIONS_MAX: Final = 100
"""The maximum number of services that one service starts after, or is kept apart from."""

ELECTION_VALUE_MAX: Final = 4096
"""The maximum number of characters in the value that the leader of an election publishes."""

SERVICE_COMMAND_MAX: Final = 1000
"""The maximum number of characters in a service's check command."""

SERVICE_ACKNOWLEDGED_MAX: Final = 256
"""The maximum number of acknowledged warnings of one service."""

SERVICE_LOG_LINES_MAX: Final = 10
SERVICE_LOG_LINE_MAX: Final = 300
"""The maximum number of characters in each of the log lines that are kept of a service's failure."""

UNIT_LOG_LINES: Final = 10
"""The number of lines that a node gives of a unit's log by default."""
UNIT_LOG_LINES_MAX: Final = 1000

SERVICE_PARTS_MAX: Final = 64
"""The maximum number of systemd units and floating addresses in one highly available service."""
