/*
 * The load generator for relay.py. The first argument is the socket path; see load.h for the rest.
 */
#include "load.h"

#include <errno.h>
#include <sys/socket.h>
#include <sys/un.h>

static struct sockaddr_un address = {.sun_family = AF_UNIX};
static int connection;

/* One join stands for all groups. */
static int join_groups(struct pollfd *connections)
{
	char join[128];
	int length = snprintf(join, sizeof(join), "J%.100s", groups[0].name);
	connections->fd = connection = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);
	if (connection < 0 || connect(connection, (struct sockaddr *)&address, sizeof(address)) < 0)
		return -1;
	return multicast(0, join, length) == 1 ? 1 : -1;
}

static int multicast(size_t group, const void *message, size_t length)
{
	(void)group;
	return send(connection, message, length, MSG_NOSIGNAL | MSG_DONTWAIT) >= 0 ? 1 : errno == EAGAIN ? 0 : -1;
}

static int flush(void)
{
	return 0;
}

static int dispatch(int index)
{
	(void)index;
	unsigned char packet[2048];
	ssize_t length = recv(connection, packet, sizeof(packet), 0);
	if (length <= 0)
		return -1;
	if (length > 1)
		on_message(packet, length);
	else
		for (size_t group = 0; group < group_count; group++)
			on_members(group, packet[0]);
	return 0;
}

int main(int argc, char **argv)
{
	if (argc != ARGUMENTS + 2 || strlen(argv[1]) >= sizeof(address.sun_path))
		return 1;
	strcpy(address.sun_path, argv[1]);
	return measure(argv + 2);
}
