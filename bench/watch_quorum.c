/*
 * Reports a daemon's membership and quorum changes, through libquorum.
 *
 *   watch_quorum FILE INTERVAL
 *
 * Prints "TIME CPU RING QUORATE MEMBERS..." for the current view and each later one: CLOCK_MONOTONIC and the daemon's
 * CPU time in nanoseconds, the ring sequence number, 1 or 0 for quorum, and the node ids. FILE must contain the
 * daemon's pid by the first view. Tries to connect every INTERVAL microseconds until the daemon responds. Exits when
 * the daemon does.
 */
#include "process.h"

#include <corosync/quorum.h>
#include <unistd.h>

static const char *pid_file;

static void on_change(quorum_handle_t handle, uint32_t quorate, uint64_t ring, uint32_t count, uint32_t *members)
{
	(void)handle;
	FILE *file = fopen(pid_file, "r");
	if (file && fscanf(file, "%d", &watched_pid) != 1)
		watched_pid = 0;
	if (file)
		fclose(file);
	printf("%lld %lld %llu %u", (long long)now_ns(), (long long)process_cpu_ns(), (unsigned long long)ring, quorate);
	for (uint32_t index = 0; index < count; index++)
		printf(" %u", members[index]);
	puts("");
	fflush(stdout);
}

int main(int argc, char **argv)
{
	quorum_callbacks_t callbacks = {on_change};
	quorum_handle_t handle;
	uint32_t type;
	if (argc != 3)
		return 1;
	useconds_t interval = atoi(argv[2]);
	pid_file = argv[1];
	while (quorum_initialize(&handle, &callbacks, &type) != CS_OK)
		usleep(interval);
	while (quorum_trackstart(handle, CS_TRACK_CURRENT | CS_TRACK_CHANGES) != CS_OK)
		usleep(interval);
	quorum_dispatch(handle, CS_DISPATCH_BLOCKING);
	return 0;
}
