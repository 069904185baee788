"""All size and count limits, each with its reason. "Peer" marks a limit that corosync nodes assert or rely on."""

PROCESSOR_COUNT_MAX = 384
"""Maximum members of one ring (peer: the longest list in a join or commit token)."""

LINKS_MAX = 8
"""Maximum links of one ring (peer: knet's link limit)."""

RETRANSMIT_ENTRIES_MAX = 30
"""Maximum retransmit requests in one token (peer: corosync's receive buffer for tokens is 1500 bytes)."""

SEQUENCE_WINDOW = 16384
"""Maximum live sequence numbers of a ring (peer: corosync asserts that a token is never further ahead of its aru)."""

MESSAGE_SIZE_MAX = 1024 * 1024
"""Maximum size of an application message in bytes (peer: corosync's reassembly buffer is this plus 64 KiB)."""

REASSEMBLY_SIZE_MAX = MESSAGE_SIZE_MAX + 65536
"""Maximum size of one sender's partly reassembled message, in bytes."""

NET_MTU_DEFAULT = 1500
"""Default totem.netmtu for udp and udpu, in bytes."""

NET_MTU_DEFAULT_IPV6 = 1497
"""Default totem.netmtu over IPv6, whose headers are larger: a full packet still fits a link with an MTU of 1500."""

NET_MTU_DEFAULT_KNET = 65536
"""Default totem.netmtu for knet, which fragments packets itself."""

IP_UDP_HEADERS = {False: 28, True: 48}
"""Size of the IP and UDP headers in bytes, keyed by whether the datagram is IPv6."""

MCAST_HEADER_SIZE = 45
"""Size of an mcast header in bytes. A recovery message carries two headers."""

SEND_QUEUE_BYTES = 4 * 1024 * 1024
"""Capacity of each of the two send queues, in bytes of full-sized packets."""

DATAGRAM_SIZE_MAX = 65536
"""Largest datagram that is read; UDP cannot carry more."""

CPG_NAME_MAX = 128
"""Maximum length of a process group name, in bytes."""

SERVICE_ID_MAX = 63
"""Highest service id (peer: corosync indexes a table of 64 entries without a bounds check)."""

STATE_FILE_BYTES_MAX = 16 * 1024 * 1024
"""Maximum size of a file that a service keeps in the state directory."""

TRANSFER_BYTES_MAX = 64 * 1024 * 1024
"""Maximum size of the data that a service transfers in chunks."""

SYNC_SERVICES_MAX = 128
"""Maximum entries in the service list of SERVICE_BUILD."""

CMAP_KEY_MIN = 3
CMAP_KEY_MAX = 255
"""Minimum and maximum length of a cmap key, in characters."""

CMAP_VALUE_MAX = 16384
"""Maximum size of a cmap value, in bytes."""

CMAP_KEYS_MAX = 100_000
"""Maximum number of cmap keys. Without a limit, clients could exhaust the daemon's memory."""

FRAME_SIZE_MAX = MESSAGE_SIZE_MAX + 65536
"""Maximum size of a frame on the native socket, in bytes."""

FILES_STEPS_MAX = 1000
"""Maximum number of operations in one change to the shared files."""

FILES_BUFFER_BYTES = MESSAGE_SIZE_MAX // 2
"""Buffer size requested for the sockets that carry shared files; the kernel doubles it. A file then fits in one write
instead of five, each of which would wake both ends."""

CLIENT_BACKLOG_BYTES_MAX = 32 * 1024 * 1024
"""Maximum bytes queued for a client that has read nothing for CLIENT_SILENCE_MAX_S. Beyond that, the client is
disconnected and told why."""

CLIENT_SILENCE_MAX_S = 30.0
"""Time without reading after which a client counts as stalled: far longer than any pause of a working client."""

CLIENTS_BACKLOG_BYTES_MAX = 1024 * 1024 * 1024
"""Bytes queued for all clients together, beyond which the client with the largest backlog is disconnected. A client
that still reads could only get there by sending faster than it reads, and is throttled long before."""

QB_UNREAD_BYTES = 16 * 1024 * 1024
"""Bytes queued for a libqb client, beyond which it may send no faster than it reads."""

QB_UNREAD_TOGETHER_BYTES = CLIENTS_BACKLOG_BYTES_MAX // 4
"""Bytes queued for all clients together, beyond which local senders are throttled because readers cannot keep up."""

CLIENTS_MAX = 1000
"""Maximum concurrent connections on the native socket."""

SUBSCRIPTIONS_MAX = 1000
"""Maximum subscriptions and groups of one native connection."""

READERS_MAX = 100
"""Maximum read-only connections on all sockets together, so that read-only users cannot lock others out."""

READER_SUBSCRIPTIONS_MAX = 20
"""Maximum subscriptions of one read-only connection."""

CPG_DATA_MAX = MESSAGE_SIZE_MAX - 1024
"""Maximum payload of a cpg message in bytes, as in libcpg. With all headers it stays below MESSAGE_SIZE_MAX."""

CPG_PROCESSES_PER_NODE_MAX = 16384
"""Maximum (process, group) pairs of one node. Without a limit, a peer could exhaust our memory with joins."""

CPG_PROCESSES_MAX = 131_072
"""Maximum (process, group) pairs in the whole cluster, which also limits the number of groups."""

CPG_JOIN_LIST_ENTRIES_MAX = 4096
"""Maximum entries, of 144 bytes each, in an outgoing join list. A longer list is split into several messages."""

CMAP_BYTES_MAX = 64 * 1024 * 1024
"""Total size of all cmap keys and values, beyond which clients cannot add more."""

CMAP_TRACKERS_MAX = 10_000
"""Maximum concurrent cmap trackers. Every change is checked against all of them."""

QB_ITERATORS_MAX = 256
"""Maximum iterators of one libcmap connection. An iterator over the statistics stores all their keys."""

QB_TRACKERS_MAX = 1000
"""Maximum trackers of one libcmap connection."""

QB_REPLY_VALUE_MAX = MESSAGE_SIZE_MAX - 40
"""Maximum size to which a value is padded in a reply to libcmap. No client's buffer is larger."""

ITERATIONS_MAX = 32
"""Maximum open group iterations of one libcpg connection. Each holds a list of all groups."""

ZERO_COPY_BUFFERS_MAX = 16
"""Maximum zero-copy buffers of one libcpg connection. Each holds a file descriptor."""

QB_CLIENTS_MAX = 1000
"""Maximum concurrent libqb connections. Each takes seven file descriptors and 3 MiB of shared memory."""

REMOVED_NODES_MAX = 1000
"""Maximum tombstones in a configuration. Each removed node leaves one, and the oldest are dropped."""

VOTES_MAX = 0x7FFFFFFF
"""Maximum votes of one node in a managed cluster."""

TICKET_TTL_MAX_S = 7 * 86400
"""Maximum lifetime of a join ticket in seconds. While it is valid, a ticket gives as much access as the cluster key."""

HISTORY_BYTES_PER_NODE_MAX = 40 * 1024
"""Maximum size of one node's history, which all nodes replicate: a few hundred events. The history of a full ring fits
into one state file."""

HISTORY_EVENT_BYTES_MAX = 12 * 1024
"""Maximum size of one history event. In a cluster of hundreds of nodes, an event may list all of them."""
