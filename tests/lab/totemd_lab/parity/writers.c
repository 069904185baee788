/*
 * Uses libcpg and libquorum as Proxmox's pmxcfs does, and prints what it sees.
 *
 *   writers COUNT SEED
 *
 * Each writer sends only with quorum, and waits for its own message. If a write arrives without quorum, the program
 * leaves its group, takes the next change of the group for its departure, and joins again. If a call fails, it
 * reconnects. After SIGUSR1 the writers do not rest for a moment.
 *
 * Each line begins with the time on CLOCK_MONOTONIC:
 *
 *   quorum QUORATE RING NODES
 *   drained                          libcpg has no event left
 *   ring RING NODES
 *   group NODES JOINED LEFT          the last two are lists of NODE:REASON
 *   sent NUMBER
 *   write NODE NUMBER WRITER
 *   joining
 *   leaving
 *   failed CALL STATUS
 *   closed
 *
 * The libraries have separate connections, so a slow reader can see their events in any order. The lines bound the
 * daemon's order: libcpg's events above a `quorum` were sent before it, and those below the next `drained` after it.
 */
#include <corosync/cpg.h>
#include <corosync/quorum.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define WRITERS_MAX 16
#define PAYLOAD_MAX 600
#define RETRY_S 0.1
#define REST_MAX_S 0.3
#define HURRY_S 0.3
#define POLL_MS 100

struct message {
	uint32_t number;
	uint32_t writer;
	char payload[PAYLOAD_MAX];
};

struct writer {
	uint32_t awaited; /* the number of its message, or 0 */
	double due;
};

static const struct cpg_name group = {7, "writers"};
static struct writer writers[WRITERS_MAX];
static unsigned writer_count, own_node;
static uint32_t last_number;
static cpg_handle_t cpg;
static quorum_handle_t quorum;
static enum { OUTSIDE, JOINING, MEMBER, MUST_LEAVE, LEAVING } state;
static int quorate, drained, ended;
static double hurry_until;
static volatile sig_atomic_t hurry;

static double now(void)
{
	struct timespec time;
	clock_gettime(CLOCK_MONOTONIC, &time);
	return time.tv_sec + time.tv_nsec * 1e-9;
}

static void stamped(const char *format, ...)
{
	va_list arguments;
	va_start(arguments, format);
	printf("%.6f ", now());
	vprintf(format, arguments);
	va_end(arguments);
}

static void print_nodes(const uint32_t *nodes, size_t count)
{
	for (size_t i = 0; i < count; i++)
		printf("%c%u", i ? ',' : ' ', nodes[i]);
	puts(count ? "" : " -");
}

static void print_processes(const struct cpg_address *list, size_t count, int with_reasons)
{
	for (size_t i = 0; i < count; i++) {
		printf("%c%u", i ? ',' : ' ', list[i].nodeid);
		if (with_reasons)
			printf(":%u", list[i].reason);
	}
	if (!count)
		printf(" -");
}

/* Return whether the call has succeeded. Any error but "try again" ends the connections. */
static int succeeded(const char *call, cs_error_t status)
{
	if (status != CS_OK && status != CS_ERR_TRY_AGAIN && !ended) {
		stamped("failed %s %d\n", call, status);
		ended = 1;
	}
	return status == CS_OK;
}

static void read_quorum(void)
{
	while (!ended && succeeded("quorum_dispatch", quorum_dispatch(quorum, CS_DISPATCH_ONE_NONBLOCKING)))
		;
}

static void on_quorum(quorum_handle_t handle, uint32_t is_quorate, uint64_t ring, uint32_t count, uint32_t *nodes)
{
	(void)handle;
	quorate = is_quorate;
	drained = 0;
	stamped("quorum %u %llu", is_quorate, (unsigned long long)ring);
	print_nodes(nodes, count);
}

static void on_ring(cpg_handle_t handle, struct cpg_ring_id ring, uint32_t count, const uint32_t *nodes)
{
	(void)handle;
	read_quorum();
	if (ended)
		return;
	stamped("ring %llu", (unsigned long long)ring.seq);
	print_nodes(nodes, count);
}

static int has_this_node(const struct cpg_address *list, size_t count)
{
	for (size_t i = 0; i < count; i++)
		if (list[i].nodeid == own_node)
			return 1;
	return 0;
}

static void on_group(cpg_handle_t handle, const struct cpg_name *name, const struct cpg_address *members,
		     size_t member_count, const struct cpg_address *left, size_t left_count,
		     const struct cpg_address *joined, size_t joined_count)
{
	(void)handle, (void)name;
	read_quorum();
	if (ended)
		return;
	stamped("group");
	print_processes(members, member_count, 0);
	print_processes(joined, joined_count, 1);
	print_processes(left, left_count, 1);
	putchar('\n');
	if (state == JOINING && has_this_node(members, member_count))
		state = MEMBER;
	if (state == LEAVING)
		state = OUTSIDE;
}

static void on_write(cpg_handle_t handle, const struct cpg_name *name, uint32_t node, uint32_t pid, void *data,
		     size_t length)
{
	(void)handle, (void)name, (void)pid;
	struct message message = {0};
	memcpy(&message, data, length < sizeof(message) ? length : sizeof(message));
	read_quorum();
	if (ended)
		return;
	stamped("write %u %u %u\n", node, message.number, message.writer);
	struct writer *writer = &writers[message.writer % WRITERS_MAX];
	if (node == own_node && writer->awaited == message.number) {
		writer->awaited = 0;
		writer->due = now() + drand48() * REST_MAX_S;
	}
	if (!quorate && state == MEMBER)
		state = MUST_LEAVE;
}

static void read_group(void)
{
	while (!ended && state != MUST_LEAVE && state != OUTSIDE) {
		if (succeeded("cpg_dispatch", cpg_dispatch(cpg, CS_DISPATCH_ONE_NONBLOCKING)))
			continue;
		if (!drained && !ended)
			stamped("drained\n");
		drained = 1;
		return;
	}
}

static void join_or_leave(void)
{
	while ((state == OUTSIDE || state == MUST_LEAVE) && !ended) {
		if (state == OUTSIDE && succeeded("cpg_join", cpg_join(cpg, &group))) {
			stamped("joining\n");
			memset(writers, 0, sizeof(writers));
			state = JOINING;
		} else if (state == MUST_LEAVE && succeeded("cpg_leave", cpg_leave(cpg, &group))) {
			stamped("leaving\n");
			state = LEAVING;
		} else {
			usleep(RETRY_S * 1e6);
		}
	}
}

/* Send the writes that are due. Return the milliseconds until the next. */
static int send_writes(void)
{
	int wait_ms = POLL_MS;
	for (unsigned i = 0; i < writer_count && state == MEMBER && quorate && !ended; i++) {
		struct writer *writer = &writers[i];
		if (writer->awaited)
			continue;
		if (now() >= writer->due || now() < hurry_until) {
			struct message message = {.number = last_number + 1, .writer = i};
			struct iovec piece = {&message, sizeof(message) - lrand48() % PAYLOAD_MAX};
			if (succeeded("cpg_mcast_joined", cpg_mcast_joined(cpg, CPG_TYPE_AGREED, &piece, 1))) {
				writer->awaited = ++last_number;
				stamped("sent %u\n", last_number);
				continue;
			}
			writer->due = now() + RETRY_S;
		}
		int due_ms = (writer->due - now()) * 1000;
		if (due_ms < wait_ms)
			wait_ms = due_ms < 1 ? 1 : due_ms;
	}
	return wait_ms;
}

static void serve(void)
{
	struct pollfd waits[2] = {{.events = POLLIN}, {.events = POLLIN}};
	cpg_fd_get(cpg, &waits[0].fd);
	quorum_fd_get(quorum, &waits[1].fd);
	state = OUTSIDE;
	quorate = ended = 0;
	while (!ended) {
		if (hurry)
			hurry_until = now() + HURRY_S;
		hurry = 0;
		read_quorum();
		read_group();
		join_or_leave();
		int wait_ms = send_writes();
		fflush(stdout);
		poll(waits, 2, drained ? wait_ms : 0);
	}
	stamped("closed\n");
}

static void connect_and_serve(void)
{
	quorum_callbacks_t callbacks = {on_quorum};
	cpg_model_v1_data_t model = {
		.model = CPG_MODEL_V1,
		.cpg_deliver_fn = on_write,
		.cpg_confchg_fn = on_group,
		.cpg_totem_confchg_fn = on_ring,
		.flags = CPG_MODEL_V1_DELIVER_INITIAL_TOTEM_CONF,
	};
	uint32_t type;
	if (quorum_initialize(&quorum, &callbacks, &type) != CS_OK)
		return;
	if (cpg_model_initialize(&cpg, CPG_MODEL_V1, (cpg_model_data_t *)&model, NULL) == CS_OK) {
		if (cpg_local_get(cpg, &own_node) == CS_OK && quorum_trackstart(quorum, CS_TRACK_CHANGES) == CS_OK)
			serve();
		cpg_finalize(cpg);
	}
	quorum_finalize(quorum);
}

static void on_hurry(int number)
{
	(void)number;
	hurry = 1;
}

int main(int argc, char **argv)
{
	if (argc != 3 || (writer_count = atoi(argv[1])) > WRITERS_MAX) {
		fputs("arguments: COUNT SEED\n", stderr);
		return 64;
	}
	srand48(atol(argv[2]));
	signal(SIGUSR1, on_hurry);
	signal(SIGPIPE, SIG_IGN);
	for (;;) {
		connect_and_serve();
		fflush(stdout);
		usleep(RETRY_S * 1e6);
	}
}
