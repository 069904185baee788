"""Every bound, by name, with its reason. "Peer" marks a bound that real corosync nodes assert or rely on."""

PROCESSOR_COUNT_MAX = 384
"""Members of one ring (peer: lists in joins and commit tokens are this long at most)."""

LINKS_MAX = 8
"""Networks of one ring (peer: as many as knet has links)."""

RETRANSMIT_ENTRIES_MAX = 30
"""Retransmit requests in one token (peer: its receive buffer for tokens is 1500 bytes)."""

SEQUENCE_WINDOW = 16384
"""Live sequence numbers of a ring (peer: it asserts that a token is never further ahead of its aru)."""

MESSAGE_SIZE_MAX = 1024 * 1024
"""One application message, bytes. Peer: its reassembly buffer is this plus 64 KiB."""

REASSEMBLY_SIZE_MAX = MESSAGE_SIZE_MAX + 65536
"""One sender's partial message, bytes."""

NET_MTU_DEFAULT = 1500
"""totem.netmtu for udp and udpu, bytes."""

NET_MTU_DEFAULT_IPV6 = 1497
"""The same over IPv6, whose headers are larger: a full packet still fits a link with an MTU of 1500."""

NET_MTU_DEFAULT_KNET = 65536
"""The same for knet, which splits packets by itself."""

IP_UDP_HEADERS = {False: 28, True: 48}
"""Bytes in front of each datagram, by whether it is IPv6."""

MCAST_HEADER_SIZE = 45
"""Bytes in front of an mcast's payload; a recovery message carries two of them."""

SEND_QUEUE_BYTES = 4 * 1024 * 1024
"""Each of the two send queues holds this many bytes' worth of full packets."""

DATAGRAM_SIZE_MAX = 65536
"""Largest datagram that is read; UDP cannot carry more."""

CPG_NAME_MAX = 128
"""Bytes of a process group's name."""

SERVICE_ID_MAX = 63
"""Highest service id (peer: it indexes a table of 64 without a check)."""

STATE_FILE_BYTES_MAX = 16 * 1024 * 1024
"""One file that a service keeps in the state directory."""

TRANSFER_BYTES_MAX = 64 * 1024 * 1024
"""Contents that a service hands over in pieces."""

SYNC_SERVICES_MAX = 128
"""Entries of the service list in SERVICE_BUILD."""

CMAP_KEY_MIN = 3
CMAP_KEY_MAX = 255
"""Characters of a cmap key."""

CMAP_VALUE_MAX = 16384
"""Bytes of a cmap value."""

CMAP_KEYS_MAX = 100_000
"""Keys a cmap holds; clients could otherwise fill the daemon's memory."""

FRAME_SIZE_MAX = MESSAGE_SIZE_MAX + 65536
"""One frame on the native socket, bytes."""

FILES_STEPS_MAX = 1000
"""Steps in one change of the shared files."""

FILES_BUFFER_BYTES = MESSAGE_SIZE_MAX // 2
"""Asked of the kernel, which doubles it, for the sockets that the cluster's files pass through: a file is written into
each at once, and not in five turns for each of which both ends have to be woken."""

CLIENT_BACKLOG_BYTES_MAX = 32 * 1024 * 1024
"""Bytes queued for a client that reads nothing for CLIENT_SILENCE_MAX_S; past it it is cut off with a reason."""

CLIENT_SILENCE_MAX_S = 30.0
"""Far longer than a program pauses that goes on reading."""

CLIENTS_BACKLOG_BYTES_MAX = 1024 * 1024 * 1024
"""Bytes queued for all clients together; past it the client with the most is cut off. Programs that send faster than
they read, the only ones that could get there while they read, are slowed down long before."""

QB_UNREAD_BYTES = 16 * 1024 * 1024
"""Bytes queued for a client of corosync's libraries beyond which it sends no faster than it reads."""

QB_UNREAD_TOGETHER_BYTES = CLIENTS_BACKLOG_BYTES_MAX // 4
"""Bytes queued for all clients beyond which whoever sends here is slowed down: others do not keep up with it."""

CLIENTS_MAX = 1000
"""Connections on the native socket at once."""

SUBSCRIPTIONS_MAX = 1000
"""Subscriptions and groups of one native connection."""

READERS_MAX = 100
"""Connections of users who may only look, on all sockets together: they must not keep others out."""

READER_SUBSCRIPTIONS_MAX = 20
"""Subscriptions of one such connection."""

CPG_DATA_MAX = MESSAGE_SIZE_MAX - 1024
"""One cpg message's payload, bytes: with every header in front it stays below MESSAGE_SIZE_MAX. As in libcpg."""

CPG_PROCESSES_PER_NODE_MAX = 16384
"""(process, group) pairs of one node; a peer could otherwise fill our memory with joins."""

CPG_PROCESSES_MAX = 131_072
"""(process, group) pairs of the whole cluster, and so the most groups there can be."""

CPG_JOIN_LIST_ENTRIES_MAX = 4096
"""Entries of one join list that we send, 144 bytes each; a longer list goes out in several messages."""

CMAP_BYTES_MAX = 64 * 1024 * 1024
"""Bytes of all cmap keys and values together, beyond which clients may add nothing."""

CMAP_TRACKERS_MAX = 10_000
"""Trackers on the cmap at once; every change looks at all of them."""

QB_ITERATORS_MAX = 256
"""Iterators of one connection to the library cmap; an iterator over the statistics remembers all their keys."""

QB_TRACKERS_MAX = 1000
"""Trackers of one connection to the library cmap."""

QB_REPLY_VALUE_MAX = MESSAGE_SIZE_MAX - 40
"""Bytes to which the library cmap pads a value that it was asked for: no buffer of a client is larger."""

ITERATIONS_MAX = 32
"""Iterations over process groups that one connection of libcpg has open; each has a list of all groups."""

ZERO_COPY_BUFFERS_MAX = 16
"""Zero-copy buffers of one connection of libcpg; each holds a descriptor."""

QB_CLIENTS_MAX = 1000
"""Connections of corosync's libraries at once; each takes seven descriptors and 3 MiB of shared memory."""

REMOVED_NODES_MAX = 1000
"""Tombstones in one configuration: one for each node that was taken out of a cluster, but for the oldest."""

VOTES_MAX = 0x7FFFFFFF
"""Votes of one node in a managed cluster."""

TICKET_TTL_MAX_S = 7 * 86400
"""How long a ticket may be valid, seconds: it is as good as a key while it is."""

HISTORY_BYTES_PER_NODE_MAX = 40 * 1024
"""Events that one node has noted, which all nodes keep: some hundred. Those of a whole ring fit into a state file."""

HISTORY_EVENT_BYTES_MAX = 12 * 1024
"""One event; one of hundreds of nodes names all of them."""
