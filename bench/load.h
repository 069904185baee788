/*
 * The main loop of the load generators: join a group, wait for all members, send, record.
 *
 * Arguments: GROUP INDEX MEMBERS SENDERS SIZE RATE SECONDS LIMIT PID OUT
 *
 * Members whose INDEX (from 0) is below SENDERS send SIZE-byte messages for SECONDS, at a total of RATE per second (0:
 * as fast as the daemon accepts them, with at most UNDELIVERED_BYTES on their way from all senders), followed by an end
 * marker. A member exits once it has every sender's end marker.
 * It fails after LIMIT seconds, if a message is missing, repeated or out of order, or if the group loses a member. PID
 * is the daemon's: its counters are read before the first message and after the last.
 *
 * GROUP may be two names with a comma: every member joins both, and each message goes to one of them at random. Order is
 * checked within each group, because libcpg needs a connection per group.
 *
 * SIZE may be MIN-MAX, which selects mixed traffic: sizes are uniform in that range, and with a RATE arrivals are
 * Poisson. A message then carries the time at which it was due, so a delayed sender adds to the latency (no coordinated
 * omission). The seed is fixed: every daemon gets the same traffic.
 *
 * Prints "joined" once the groups are complete, PAUSE_NS before the first message.
 * Ends with a line of key=value: sent, again (sends to be retried), delivered, first_sent and last_delivered
 * (CLOCK_MONOTONIC, ns), cpu (of the daemon, ns), order (a hash of the senders and numbers in their order), wakeups
 * (voluntary context switches of the daemon), datagrams (UDP sends in this network namespace), lag (the total
 * time by which Poisson messages were sent late, ns).
 * With a RATE, OUT gets three int64 for each message, group by group in the order of delivery: sender, sent, delivered.
 * They are kept in memory until the end, and the memory is prefaulted.
 */
#include "process.h"

#include <math.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#define ARGUMENTS 10
#define SIZE_MAX_BYTES (1 << 20)
#define SENDERS_MAX 128
#define GROUPS_MAX 2
#define BURST 50
#define BURST_BYTES 65536
/* The send queues of three daemons. Those of 32 would take a minute to drain. */
#define UNDELIVERED_BYTES (12 << 20)
#define PAUSE_NS 200000000LL /* between the group's completion and the first message */
#define QUIET_NS 50000000LL  /* separates mixed traffic from the reading of counters and from the end markers */
#define RETRY_NS 200000LL    /* after a refusal, if nothing is delivered earlier */

enum kind { DATA = 1, LAST = 2 };

struct head {
	uint32_t kind; /* enum kind, plus 256 times the index of the group */
	uint32_t sender;
	int64_t number, sent;
};

struct record {
	int64_t sender, sent, delivered;
};

struct group {
	const char *name;
	int complete;
	size_t ended;
	long sent, delivered;
	int64_t expected[SENDERS_MAX];
	uint64_t order;
	struct record *records;
};

struct counters {
	int64_t cpu, wakeups, datagrams;
};

static struct group groups[GROUPS_MAX];
static size_t group_count, own_index, members, senders, size_min, size;
static long rate, capacity, sent, refused, delivered, own_delivered;
static int64_t first_sent, last_delivered, lag;
static struct counters before, after;
static size_t complete, ended;
static int ready, poisson;

/* Each client implements these functions. */
static int join_groups(struct pollfd *connections); /* sets each fd; the number of connections, or -1 */
static int multicast(size_t group, const void *message, size_t length); /* 1: taken; 0: refused for now; -1: failed */
static int flush(void);		/* 1: more to write when the first connection is writable; 0: all is written; -1 */
static int dispatch(int index); /* reads from that connection; 0 or -1 */

static void fail(const char *reason)
{
	printf("%s (sent %ld, refused %ld, delivered %ld)\n", reason, sent, refused, delivered);
	fflush(stdout);
	_exit(2);
}

static void on_alarm(int number)
{
	(void)number;
	fail(ready ? "not all was delivered in time" : "the group was not complete in time");
}

/* Only the first call for each struct has an effect. */
static void read_once(struct counters *counters)
{
	if (counters->cpu)
		return;
	counters->cpu = process_cpu_ns();
	counters->wakeups = sum_of_threads("status", "voluntary_ctxt_switches: %lld");
	counters->datagrams = number_in("/proc/net/snmp", "Udp: %*u %*u %*u %lld");
}

static void on_members(size_t index, size_t count)
{
	struct group *group = &groups[index];
	if (group->complete && count < members && group->ended < senders)
		fail("the group lost a member");
	if (!group->complete && count >= members) {
		group->complete = 1;
		ready = ++complete == group_count;
	}
}

/* Sizes are a hash of the message's identity, so that receivers can check them. */
static size_t size_of(const struct head *head)
{
	uint64_t hash = ((uint64_t)head->number << 20 ^ head->sender << 12 ^ head->kind) * 0x9e3779b97f4a7c15ULL;
	return size_min + (hash >> 32) % (size - size_min + 1);
}

static void on_message(const void *data, size_t length)
{
	struct head head;
	int64_t now = now_ns();
	if (length < sizeof(head))
		fail("a message is too short");
	memcpy(&head, data, sizeof(head));
	if (head.kind >> 8 >= group_count)
		fail("a message is for an unknown group");
	struct group *group = &groups[head.kind >> 8];
	if (head.sender >= senders || group->expected[head.sender]++ != head.number)
		fail("a message is missing, repeated or out of order");
	own_delivered += head.sender == own_index;
	read_once(&before);
	if ((head.kind & 255) == LAST) {
		if (poisson && delivered == capacity)
			read_once(&after);
		group->ended++, ended++;
		return;
	}
	if (length != size_of(&head))
		fail("a message has another length");
	group->order = (group->order ^ (uint64_t)head.sender << 48 ^ head.number) * 1099511628211ULL;
	if (!delivered || head.sent < first_sent)
		first_sent = head.sent;
	last_delivered = now;
	if (delivered < capacity)
		group->records[group->delivered++] = (struct record){head.sender, head.sent, now};
	delivered++;
}

static int write_records(const char *path)
{
	FILE *out = fopen(path, "w");
	for (struct group *group = groups; group < groups + group_count; group++)
		if (!out || fwrite(group->records, sizeof(struct record), group->delivered, out) != (size_t)group->delivered)
			return 1;
	return fclose(out) ? 1 : 0;
}

/* Fills `due` with this sender's times from the start: one per message, then the end marker's. Returns the messages. */
static long make_schedule(int64_t *due)
{
	long count = 0;
	if (!poisson) {
		/* The senders take turns at even intervals. */
		for (; count <= capacity / (long)senders; count++)
			due[count] = 1000000000LL * (count * senders + own_index) / rate;
		return count - 1;
	}
	/* All members draw the same arrivals, and each keeps its share. */
	unsigned short seed[3] = {0x330e, 0xabcd, 0x1234};
	double at = 0;
	for (long drawn = 0; drawn < capacity; drawn++) {
		at -= log(1 - erand48(seed)) * 1e9 / rate;
		if ((size_t)(erand48(seed) * senders) == own_index)
			due[count++] = at;
	}
	due[count] = at + QUIET_NS;
	return count;
}

static int may_send(void)
{
	return rate || (sent - own_delivered) * (long)size < UNDELIVERED_BYTES / (long)senders;
}

/* See the top of this file for argv. Returns the exit status. */
static int measure(char **argv)
{
	for (char *name = strtok(argv[0], ","); name && group_count < GROUPS_MAX; name = strtok(NULL, ","))
		groups[group_count++] = (struct group){.name = name, .order = 14695981039346656037ULL};
	own_index = strtoul(argv[1], NULL, 10);
	members = strtoul(argv[2], NULL, 10);
	senders = strtoul(argv[3], NULL, 10);
	char *dash;
	size_min = strtoul(argv[4], &dash, 10);
	size = *dash == '-' ? strtoul(dash + 1, NULL, 10) : size_min;
	rate = strtol(argv[5], NULL, 10);
	double seconds = strtod(argv[6], NULL);
	watched_pid = atoi(argv[8]);
	poisson = rate && *dash == '-';
	if (size_min < sizeof(struct head) || size_min > size || size > SIZE_MAX_BYTES)
		return 1;
	if (!group_count || senders < 1 || senders > SENDERS_MAX)
		return 1;

	if (rate)
		capacity = poisson ? lround(rate * seconds) : (long)fmax(1, rate * seconds / senders) * (long)senders;
	for (struct group *group = groups; rate && group < groups + group_count; group++) {
		if (!(group->records = malloc(capacity * sizeof(struct record))))
			return 1;
		memset(group->records, 1, capacity * sizeof(struct record));
	}
	int64_t *due = calloc(capacity + 1, sizeof(*due));
	char *message = calloc(1, size);
	if (!due || !message)
		return 1;
	long count = rate ? make_schedule(due) : 0;
	srand48(own_index);
	prctl(PR_SET_TIMERSLACK, 1);
	signal(SIGALRM, on_alarm);
	alarm(atoi(argv[7]));
	struct pollfd wait[GROUPS_MAX] = {0};
	int connections = join_groups(wait);
	if (connections < 0)
		fail("cannot join");

	int sending = own_index < senders, blocked = 0, unwritten = 0;
	int most = size * BURST <= BURST_BYTES ? BURST : size < BURST_BYTES ? BURST_BYTES / size : 1;
	int64_t start = 0, next = 0;
	size_t markers = 0, chosen = 0;
	while (ended < senders * group_count) {
		int64_t now = now_ns(), rest = 1000000000LL;
		if (ready && !start) {
			start = now + PAUSE_NS;
			next = start + due[0];
			puts("joined");
			fflush(stdout);
		}
		if (ready && now >= start - QUIET_NS)
			read_once(&before);
		if (ready && now < start - QUIET_NS) {
			rest = start - QUIET_NS - now;
		} else if (sending && ready && may_send()) {
			blocked = 0;
			now = now_ns();
			for (int burst = 0; now >= next && sending && !blocked && burst < most && may_send(); burst++) {
				int last = rate ? sent == count : now - start >= seconds * 1e9;
				size_t to = last ? markers : chosen;
				struct head head = {(last ? LAST : DATA) | to << 8, own_index, groups[to].sent, poisson ? next : now};
				memcpy(message, &head, sizeof(head));
				int taken = multicast(to, message, last ? sizeof(head) : size_of(&head));
				if (taken < 0)
					fail("a message was refused for good");
				blocked = !taken;
				refused += blocked;
				if (taken && last) {
					sending = ++markers < group_count;
				} else if (taken) {
					sent++, groups[to].sent++;
					lag += now - head.sent;
					next = start + due[rate ? sent : 0];
					chosen = drand48() * group_count;
				}
				now = now_ns();
			}
			if ((unwritten = flush()) < 0)
				fail("cannot write");
			if (blocked)
				rest = RETRY_NS;
			else if (sending)
				rest = next > now ? next - now : 0;
			/* At real-time priority, this client would otherwise starve the others until its time slice ends. */
			if (!rate)
				sched_yield();
		}
		for (int index = 0; index < connections; index++)
			wait[index].events = POLLIN | (unwritten && !index ? POLLOUT : 0);
		struct timespec pause = {rest / 1000000000, rest % 1000000000};
		if (ppoll(wait, connections, &pause, NULL) <= 0)
			continue;
		if (unwritten && wait[0].revents & POLLOUT && (unwritten = flush()) < 0)
			fail("cannot write");
		for (int index = 0; index < connections; index++)
			if (wait[index].revents & ~POLLOUT && dispatch(index) < 0)
				fail("cannot read");
	}
	read_once(&after);
	if (rate && write_records(argv[9]))
		fail("cannot write the records");
	printf("sent=%ld again=%ld delivered=%ld first_sent=%lld last_delivered=%lld lag=%lld ", sent, refused, delivered,
	       (long long)first_sent, (long long)last_delivered, (long long)lag);
	printf("cpu=%lld order=%llu wakeups=%lld datagrams=%lld\n", (long long)(after.cpu - before.cpu),
	       (unsigned long long)(groups[0].order + 3 * groups[1].order), (long long)(after.wakeups - before.wakeups),
	       (long long)(after.datagrams - before.datagrams));
	return 0;
}
