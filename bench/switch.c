/*
 * An Ethernet switch with delay and loss, for kernels without netem.
 *
 *   switch PORTS
 *
 * Forwards between the interfaces p1 to pPORTS of its network namespace. The last byte of a unicast MAC address is the
 * number of its port; multicasts go to all other ports.
 *
 * Each line "DELAY_NS LOSS" on stdin sets the one-way delay and the probability that a receiver loses a frame. The
 * reply is a line of key=value about the time since the previous one: frames (counted per receiver), lost (on purpose),
 * dropped (by overflow or error), late_p50, late_p99 and late_max (us beyond the delay), cpu (% of a core). The switch
 * exits when stdin closes.
 *
 * All frames have the same delay, so the receive buffer of one packet socket is the delay line. The kernel stamps a
 * frame when its host sends it: the time until the switch reads it is part of the delay, and not added to it.
 *
 * A port's speed and queue are a qdisc on its interface (totemd_lab.scarcity), which a frame enters after the delay.
 *
 * An IPv4 send with UDP_SEGMENT arrives as one packet (Linux 6.2 or later). Its datagrams are lost independently, and
 * each run of survivors goes on as one packet, as after GRO. Any other offloaded packet counts as one frame.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/virtio_net.h>
#include <net/if.h>
#include <netinet/ip.h>
#include <netinet/udp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>

#define PORTS_MAX 255
#define QUEUE_BYTES (64 << 20)
#define LATE_MAX_US 100000 /* the histogram's last bucket */
#define BATCH 64	   /* packets between two checks of stdin */
#define GSO_UDP_L4 5	   /* missing from older kernel headers */
#define SECOND_NS 1000000000LL

struct headers {
	struct virtio_net_hdr offload;
	struct ethhdr ethernet;
	struct iphdr ip;
	struct udphdr udp;
};
_Static_assert(sizeof(struct headers) == 10 + 14 + 20 + 8, "the headers have no padding");

static struct {
	struct headers headers;
	char payload[1 << 16];
} packet;

static struct {
	long frames, lost, dropped, timed, late_max, late[LATE_MAX_US + 1];
	int64_t began, cpu;
} counts;

static int wire, ports, interfaces[PORTS_MAX + 1];
static long long delay_ns, due_ns;
static double loss;

static void require(int condition, const char *what)
{
	if (!condition) {
		perror(what);
		exit(1);
	}
}

static int64_t clock_ns(clockid_t clock)
{
	struct timespec t;
	clock_gettime(clock, &t);
	return t.tv_sec * SECOND_NS + t.tv_nsec;
}

static int draw_loss(void)
{
	int lost = drand48() < loss;
	counts.frames++;
	counts.lost += lost;
	return lost;
}

static void transmit(int port, struct iovec *pieces, size_t count)
{
	struct sockaddr_ll to = {
		.sll_family = AF_PACKET, .sll_protocol = packet.headers.ethernet.h_proto, .sll_ifindex = interfaces[port]};
	struct msghdr message = {.msg_name = &to, .msg_namelen = sizeof(to), .msg_iov = pieces, .msg_iovlen = count};
	if (sendmsg(wire, &message, 0) < 0) {
		counts.dropped += errno != ENETDOWN && errno != ENOBUFS; /* unplugged, or counted by the port's queue */
		return;
	}
	long late_us = labs((long)(clock_ns(CLOCK_REALTIME) - due_ns)) / 1000;
	counts.timed++;
	counts.late[late_us < LATE_MAX_US ? late_us : LATE_MAX_US]++;
	if (late_us > counts.late_max)
		counts.late_max = late_us;
}

/* Replaces a term of a ones' complement sum. */
static uint16_t replace_term(uint16_t sum, uint16_t old, uint16_t new)
{
	uint32_t total = sum + (uint16_t)~old + new;
	total = (total & 0xffff) + (total >> 16);
	return total + (total >> 16);
}

/* Sends the payload's bytes from `begin` to `end`, which are whole datagrams. */
static void transmit_datagrams(int port, size_t begin, size_t end)
{
	if (begin >= end)
		return;
	struct headers part = packet.headers;
	part.udp.len = htons(sizeof(part.udp) + end - begin);
	part.ip.tot_len = htons(sizeof(part.ip) + ntohs(part.udp.len));
	part.ip.check = ~replace_term(~part.ip.check, packet.headers.ip.tot_len, part.ip.tot_len);
	/* With checksum offload, this field holds the sum of the pseudo header. */
	part.udp.check = replace_term(part.udp.check, packet.headers.udp.len, part.udp.len);
	part.offload.hdr_len = sizeof(part) - sizeof(part.offload);
	if (end - begin <= part.offload.gso_size)
		part.offload.gso_type = part.offload.gso_size = 0;
	transmit(port, (struct iovec[]){{&part, sizeof(part)}, {packet.payload + begin, end - begin}}, 2);
}

static void deliver(int port, size_t length)
{
	const struct headers *headers = &packet.headers;
	if (headers->offload.gso_type != GSO_UDP_L4 || headers->ip.version != 4 || headers->ip.ihl != 5) {
		if (!draw_loss())
			transmit(port, &(struct iovec){&packet, length}, 1);
		return;
	}
	size_t begin = 0, end = length - sizeof(*headers);
	for (size_t at = 0; at < end; at += headers->offload.gso_size) {
		if (draw_loss()) {
			transmit_datagrams(port, begin, at);
			begin = at + headers->offload.gso_size;
		}
	}
	transmit_datagrams(port, begin, end);
}

/* Forwards the oldest packet when it is due. Returns 0 if there is none. */
static int forward(void)
{
	struct timespec sent;
	struct sockaddr_ll from;
	_Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(sent))];
	struct iovec whole = {&packet, sizeof(packet)};
	struct msghdr message = {&from, sizeof(from), &whole, 1, control, sizeof(control), 0};
	ssize_t length = recvmsg(wire, &message, 0);
	if (length < 0 || message.msg_flags & MSG_TRUNC) {
		counts.dropped += length >= 0 || errno != EAGAIN;
		return 0;
	}
	int source = ports;
	while (source && interfaces[source] != from.sll_ifindex)
		source--;
	if (!source)
		return 1;

	memcpy(&sent, CMSG_DATA((struct cmsghdr *)control), sizeof(sent));
	due_ns = sent.tv_sec * SECOND_NS + sent.tv_nsec + delay_ns;
	if (clock_ns(CLOCK_REALTIME) < due_ns)
		clock_nanosleep(CLOCK_REALTIME, TIMER_ABSTIME, &(struct timespec){due_ns / SECOND_NS, due_ns % SECOND_NS}, NULL);

	const unsigned char *destination = packet.headers.ethernet.h_dest;
	for (int step = 0; step < ports - 1; step++) {
		int port = (source + step) % ports + 1;
		if (destination[0] & 1 || destination[ETH_ALEN - 1] == port)
			deliver(port, length);
	}
	return 1;
}

static long lateness_us(double share)
{
	long us = 0;
	for (long below = counts.late[0]; below < share * counts.timed; below += counts.late[us])
		us++;
	return us;
}

static void report(void)
{
	struct tpacket_stats kernel;
	socklen_t size = sizeof(kernel);
	require(!getsockopt(wire, SOL_PACKET, PACKET_STATISTICS, &kernel, &size), "PACKET_STATISTICS");
	int64_t now = clock_ns(CLOCK_MONOTONIC), cpu = clock_ns(CLOCK_PROCESS_CPUTIME_ID);
	printf("frames=%ld lost=%ld dropped=%ld late_p50=%ld late_p99=%ld late_max=%ld cpu=%.1f\n", counts.frames,
	       counts.lost, counts.dropped + kernel.tp_drops, lateness_us(0.5), lateness_us(0.99), counts.late_max,
	       100.0 * (cpu - counts.cpu) / (now - counts.began));
	memset(&counts, 0, sizeof(counts));
	counts.began = now, counts.cpu = cpu;
	fflush(stdout);
}

#define SET(level, option, value) require(!setsockopt(wire, level, option, &(int){value}, sizeof(int)), #option)

int main(int argc, char **argv)
{
	if (argc != 2 || (ports = atoi(argv[1])) < 1 || ports > PORTS_MAX)
		return 1;
	char text[80];
	for (int port = 1; port <= ports; port++) {
		snprintf(text, sizeof(text), "p%d", port);
		require(interfaces[port] = if_nametoindex(text), text);
	}
	require((wire = socket(AF_PACKET, SOCK_RAW | SOCK_NONBLOCK, 0)) >= 0, "packet socket");
	SET(SOL_PACKET, PACKET_VNET_HDR, 1);
	SET(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1);
	SET(SOL_SOCKET, SO_TIMESTAMPNS, 1);
	SET(SOL_SOCKET, SO_RCVBUFFORCE, QUEUE_BYTES);
	SET(SOL_SOCKET, SO_SNDBUFFORCE, QUEUE_BYTES);
	struct sockaddr_ll all = {.sll_family = AF_PACKET, .sll_protocol = htons(ETH_P_ALL)};
	require(!bind(wire, (struct sockaddr *)&all, sizeof(all)), "bind");
	prctl(PR_SET_TIMERSLACK, 1);
	srand48(clock_ns(CLOCK_REALTIME));

	struct pollfd inputs[] = {{.fd = 0, .events = POLLIN}, {.fd = wire, .events = POLLIN}};
	while (poll(inputs, 2, -1) > 0) {
		for (int count = 0; count < BATCH && forward(); count++)
			continue;
		if (inputs[0].revents) {
			if (!fgets(text, sizeof(text), stdin) || sscanf(text, "%lld %lf", &delay_ns, &loss) != 2)
				return 0;
			report();
		}
	}
	return 1;
}
