/*
 * A libcpg client that sends heartbeat messages to show whether a ring delivers.
 *
 *   pulse GROUP INTERVAL
 *
 * Joins the group and multicasts every INTERVAL microseconds (0: never). A rejected message is offered again in place of
 * the next. Prints "TIME NODE OFFERED MEMBERS" for each delivery: its time, the sender, when the sender first offered the
 * message, and the size of the group. Times are CLOCK_MONOTONIC in nanoseconds.
 * Exits when the daemon does.
 */
#define _GNU_SOURCE
#include <corosync/cpg.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static size_t members;

static int64_t now_ns(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000000LL + t.tv_nsec;
}

static void on_change(cpg_handle_t handle, const struct cpg_name *name, const struct cpg_address *list, size_t count,
		      const struct cpg_address *left, size_t left_count, const struct cpg_address *joined,
		      size_t joined_count)
{
	(void)handle, (void)name, (void)list, (void)left, (void)left_count, (void)joined;
	(void)joined_count;
	members = count;
}

static void on_deliver(cpg_handle_t handle, const struct cpg_name *name, uint32_t nodeid, uint32_t pid, void *data,
		       size_t length)
{
	(void)handle, (void)name, (void)pid, (void)length;
	int64_t offered;
	memcpy(&offered, data, sizeof(offered));
	printf("%lld %u %lld %zu\n", (long long)now_ns(), nodeid, (long long)offered, members);
	fflush(stdout);
}

int main(int argc, char **argv)
{
	cpg_callbacks_t callbacks = {.cpg_deliver_fn = on_deliver, .cpg_confchg_fn = on_change};
	struct cpg_name group;
	cpg_handle_t handle;
	cs_error_t status;
	struct pollfd wait = {.events = POLLIN};
	if (argc != 3 || strlen(argv[1]) > CPG_MAX_NAME_LENGTH)
		return 1;
	group.length = strlen(argv[1]);
	memcpy(group.value, argv[1], group.length);
	int64_t interval = atoll(argv[2]) * 1000, next = now_ns(), offered = 0;
	while ((status = cpg_initialize(&handle, &callbacks)) == CS_ERR_TRY_AGAIN)
		usleep(10000);
	while (status == CS_OK && (status = cpg_join(handle, &group)) == CS_ERR_TRY_AGAIN) {
		usleep(10000);
		status = CS_OK;
	}
	if (status != CS_OK || cpg_fd_get(handle, &wait.fd) != CS_OK)
		return 1;
	for (;;) {
		int64_t rest = next - now_ns();
		if (interval && rest <= 0) {
			struct iovec piece = {&offered, sizeof(offered)};
			offered = offered ? offered : now_ns();
			if (cpg_mcast_joined(handle, CPG_TYPE_AGREED, &piece, 1) == CS_OK)
				offered = 0;
			/* Skip missed intervals instead of catching up. */
			next = now_ns() + interval;
			rest = interval;
		}
		if (poll(&wait, 1, interval ? rest / 1000000 + 1 : -1) > 0 && cpg_dispatch(handle, CS_DISPATCH_ALL) != CS_OK)
			return 1;
	}
}
