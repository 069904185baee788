/*
 * The C fast path for runs of uniform messages. It copies them from the socket to the clients' shared memory and goes
 * back to sleep without entering Python, and it forwards a token that only needs passing on. daemon/fast_path.py decides
 * when this is allowed and supplies templates of the next message and token. Anything else is returned unprocessed.
 *
 * Clients' memory is written only through pwrite(2) and futex(2), never accessed directly: see daemon/clients/qb_memory.py.
 */
#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include <arpa/inet.h>
#include <errno.h>
#include <stdbool.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum {
	DATAGRAM_SIZE_MAX = 65536,
	EVENTS_MAX = 256,
	CLIENTS_MAX = 16,
	BATCH_MAX = 1024, /* messages per write, and (below) their bytes: more than two reads can bring */
	BATCH_BYTES = 1 << 18,
	NUMBERS_SIZE = 8, /* a datagram's sequence number and its sender's own counter */
	PACKET_HEAD = 8,  /* precedes the message lengths; its last two bytes are the message count */
	COUNT_SIZE = 2,
	LENGTH_SIZE = 2,
	WORD = 4,
	SPARE = 12, /* bytes that must stay free in a ring buffer after a write */
	UDP_LEVEL = 17,
	GRO = 104, /* linux/udp.h */
	WAKE_OP = 5,
	ADD = 1 << 28 | 2 << 24, /* linux/futex.h; see daemon/clients/qb_memory.py */
	COUNT_SHIFT = 12,
};

/* Field offsets in a token without retransmit requests: see wire/packets.py. All numbers are little-endian. */
enum {
	TOKEN_SENDER = 5,
	TOKEN_TARGET = 9,
	TOKEN_SEQ = 13,
	TOKEN_NUMBER = 17,
	TOKEN_ARU = 21,
	TOKEN_ARU_ADDR = 25,
	TOKEN_BACKLOG = 41,
	TOKEN_FCC = 45,
	TOKEN_REQUESTS = 53,
	TOKEN_SIZE = 57,
};

struct address {
	int family;
	unsigned char bytes[sizeof(struct in6_addr)];
};

/* Template of the next datagram, with one message. Its sequence numbers and the message data may differ. */
struct expected {
	const char *like;
	Py_ssize_t size, numbers_at, payload_at, data_at;
	struct address source;
	unsigned int seq;
};

/* Template of the next token, whose counters may differ, and its route. */
struct relay {
	int receiver, sender; /* -1: the token is not forwarded here */
	const char *like;
	struct address source;
	unsigned int me, fcc_max;
	struct sockaddr_storage next;
	char received[TOKEN_SIZE + 1], sent[TOKEN_SIZE];
	Py_ssize_t after; /* datagrams taken before the token was forwarded; -1: not forwarded */
	double at;
};

/* The first step of delivering the last messages to a client that was not completed. */
enum undone { NOTHING, NOTICE, ANNOUNCEMENT, MESSAGE };

static const char wakeups[BATCH_MAX];

/* The output being assembled. The GIL is held while it is in use. */
static char batch[BATCH_BYTES];

struct client {
	int data, stream;
	Py_ssize_t size, at, free;
	unsigned long long semaphore;
	enum undone undone;
	int pending; /* the number of messages that `undone` applies to */
};

/* The ring buffer chunks to write to each client in one batch. */
struct chunks {
	const char *head;
	Py_ssize_t head_size, data_size, each, most, count;
};

struct received {
	char data[DATAGRAM_SIZE_MAX];
	Py_ssize_t size;
	int segment; /* size of each datagram, if the kernel coalesced several (UDP_GRO) */
	struct sockaddr_storage from;
};

static double monotonic(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return (double)now.tv_sec + (double)now.tv_nsec * 1e-9;
}

/* Convert to milliseconds, rounding up so that the wait does not end just before the deadline. */
static int milliseconds(double seconds)
{
	double exact = seconds * 1000;
	if (exact >= 1e9)
		return 1000000000;
	return exact <= 0 ? 0 : (int)exact + ((int)exact < exact);
}

static unsigned int word(const char *at)
{
	const unsigned char *bytes = (const unsigned char *)at;
	return bytes[0] | bytes[1] << 8 | bytes[2] << 16 | (unsigned int)bytes[3] << 24;
}

static void set_word(char *at, unsigned int value)
{
	int index;
	for (index = 0; index < 4; index++)
		at[index] = (char)(value >> 8 * index & 0xFF);
}

static bool read_address(const char *text, struct address *address)
{
	address->family = strchr(text, ':') ? AF_INET6 : AF_INET;
	return inet_pton(address->family, text, address->bytes) == 1;
}

static const void *address_of(const struct sockaddr_storage *from)
{
	return from->ss_family == AF_INET6 ? (const void *)&((const struct sockaddr_in6 *)from)->sin6_addr
					   : (const void *)&((const struct sockaddr_in *)from)->sin_addr;
}

static bool is_from(const struct sockaddr_storage *from, const struct address *source)
{
	size_t size = source->family == AF_INET6 ? sizeof(struct in6_addr) : sizeof(struct in_addr);
	return from->ss_family == source->family && !memcmp(address_of(from), source->bytes, size);
}

/* Receive without blocking. Return 0, or the errno. */
static int receive(int receiver, struct received *received)
{
	union {
		struct cmsghdr aligned;
		char bytes[CMSG_SPACE(sizeof(int))];
	} control;
	struct iovec piece = {received->data, sizeof received->data};
	struct msghdr message = {
		.msg_name = &received->from,
		.msg_namelen = sizeof received->from,
		.msg_iov = &piece,
		.msg_iovlen = 1,
		.msg_control = control.bytes,
		.msg_controllen = sizeof control.bytes,
	};
	struct cmsghdr *cmsg;
	received->size = recvmsg(receiver, &message, MSG_DONTWAIT);
	if (received->size < 0)
		return errno;
	received->segment = 0;
	for (cmsg = CMSG_FIRSTHDR(&message); cmsg; cmsg = CMSG_NXTHDR(&message, cmsg))
		if (cmsg->cmsg_level == UDP_LEVEL && cmsg->cmsg_type == GRO)
			memcpy(&received->segment, CMSG_DATA(cmsg), sizeof received->segment);
	return 0;
}

/* Return a datagram's message count if it is next in sequence and all its messages match the template; else 0. */
static Py_ssize_t messages_in(const struct expected *expected, const char *data, Py_ssize_t size, unsigned int seq)
{
	const char *like = expected->like;
	Py_ssize_t lengths = expected->payload_at + PACKET_HEAD, rest_at = expected->numbers_at + NUMBERS_SIZE;
	Py_ssize_t head = expected->data_at - lengths - LENGTH_SIZE, each = expected->size - lengths - LENGTH_SIZE;
	Py_ssize_t index, count;
	const char *message;
	if (size < expected->size)
		return 0;
	count = (unsigned char)data[lengths - COUNT_SIZE] | (unsigned char)data[lengths - COUNT_SIZE + 1] << 8;
	if (size != lengths + count * (LENGTH_SIZE + each) || word(data + expected->numbers_at) != seq ||
	    memcmp(data, like, (size_t)expected->numbers_at) ||
	    memcmp(data + rest_at, like + rest_at, (size_t)(lengths - COUNT_SIZE - rest_at)))
		return 0;
	message = data + lengths + count * LENGTH_SIZE;
	for (index = 0; index < count; index++, message += each)
		if (memcmp(data + lengths + index * LENGTH_SIZE, like + lengths, LENGTH_SIZE) ||
		    memcmp(message, like + lengths + LENGTH_SIZE, (size_t)head))
			return 0;
	return count;
}

/* Return the size of the datagram at offset `at` in a coalesced buffer. */
static Py_ssize_t datagram_size(const struct received *received, Py_ssize_t at)
{
	Py_ssize_t left = received->size - at;
	return received->segment > 0 && received->segment < left ? received->segment : left;
}

/* Return the message count if the buffer holds only the next expected datagrams, at most `most` of them; else 0. */
static Py_ssize_t next_messages(const struct expected *expected, const struct received *received, Py_ssize_t most)
{
	Py_ssize_t at, size, found, count = 0;
	unsigned int seq = expected->seq;
	if (!is_from(&received->from, &expected->source))
		return 0;
	for (at = 0; at < received->size; at += size) {
		size = datagram_size(received, at);
		found = most-- > 0 ? messages_in(expected, received->data + at, size, seq++) : 0;
		if (!found)
			return 0;
		count += found;
	}
	return count;
}

static void add_chunk(struct chunks *chunks, const char *data)
{
	char *chunk = batch + chunks->count++ * chunks->each;
	Py_ssize_t size = chunks->head_size + chunks->data_size;
	memcpy(chunk, chunks->head, (size_t)chunks->head_size);
	memcpy(chunk + chunks->head_size, data, (size_t)chunks->data_size);
	memset(chunk + size, 0, (size_t)(chunks->each - size));
}

/* Append the datagrams to `taken` and assemble their messages for the clients. Return -1 if out of memory. */
static int collect(struct expected *expected, const struct received *received, PyObject *taken, struct chunks *chunks)
{
	Py_ssize_t lengths = expected->payload_at + PACKET_HEAD, each = expected->size - lengths - LENGTH_SIZE;
	Py_ssize_t at, size;
	for (at = 0; at < received->size; at += size) {
		const char *message = received->data + at + lengths;
		PyObject *datagram;
		Py_ssize_t messages;
		size = datagram_size(received, at);
		datagram = PyBytes_FromStringAndSize(received->data + at, size);
		if (!datagram || PyList_Append(taken, datagram) < 0) {
			Py_XDECREF(datagram);
			return -1;
		}
		Py_DECREF(datagram);
		messages = (size - lengths) / (LENGTH_SIZE + each);
		for (message += messages * LENGTH_SIZE; messages--; message += each)
			add_chunk(chunks, message + each - chunks->data_size);
		expected->seq++;
	}
	return 0;
}

/* Write the chunks to the client's ring buffer, post its semaphore, and send the wake-up bytes. */
static void deliver(struct client *client, const struct chunks *chunks)
{
	Py_ssize_t size = chunks->count * chunks->each, sent;
	Py_ssize_t room = client->size - client->at, first = size < room ? size : room;
	client->pending = (int)chunks->count;
	client->undone = MESSAGE;
	if (pwrite(client->data, batch, (size_t)first, client->at) != first ||
	    (first < size && pwrite(client->data, batch + first, (size_t)(size - first), 0) != size - first))
		return;
	client->at = (client->at + size) % client->size;
	client->free -= size;
	client->undone = ANNOUNCEMENT;
	if (syscall(SYS_futex, client->semaphore, WAKE_OP, 1L, 0L, client->semaphore,
		    (long)(ADD | chunks->count << COUNT_SHIFT)) < 0)
		return;
	sent = send(client->stream, wakeups, (size_t)chunks->count, MSG_DONTWAIT | MSG_NOSIGNAL);
	client->pending -= sent > 0 ? (int)sent : 0;
	client->undone = client->pending ? NOTICE : NOTHING;
}

static bool have_room(const struct client *clients, int count, Py_ssize_t size)
{
	while (count--)
		if (clients[count].free < size + SPARE)
			return false;
	return true;
}

/* Forward the token if it matches the template and no message is missing here. Otherwise leave it in the socket. */
static bool pass_token(struct relay *relay, unsigned int seq)
{
	struct sockaddr_storage from;
	socklen_t from_size = sizeof from;
	char *token = relay->received, *sent = relay->sent;
	const char *like = relay->like;
	if (recvfrom(relay->receiver, token, sizeof relay->received, MSG_DONTWAIT | MSG_PEEK, (struct sockaddr *)&from,
		     &from_size) != TOKEN_SIZE ||
	    !is_from(&from, &relay->source) || memcmp(token, like, TOKEN_TARGET) ||
	    memcmp(token + TOKEN_ARU_ADDR, like + TOKEN_ARU_ADDR, TOKEN_BACKLOG - TOKEN_ARU_ADDR) ||
	    memcmp(token + TOKEN_REQUESTS, like + TOKEN_REQUESTS, TOKEN_SIZE - TOKEN_REQUESTS) ||
	    word(token + TOKEN_SEQ) != seq || word(token + TOKEN_ARU) > seq || word(token + TOKEN_FCC) > relay->fcc_max ||
	    /* Leave large token numbers to Python: near wraparound they compare differently. */
	    word(token + TOKEN_NUMBER) <= word(like + TOKEN_NUMBER) || word(token + TOKEN_NUMBER) >> 31)
		return false;
	memcpy(sent, token, TOKEN_SIZE);
	set_word(sent + TOKEN_SENDER, relay->me);
	set_word(sent + TOKEN_NUMBER, word(token + TOKEN_NUMBER) + 1);
	set_word(sent + TOKEN_ARU, seq);
	if (sendto(relay->sender, sent, TOKEN_SIZE, MSG_DONTWAIT, (struct sockaddr *)&relay->next,
		   relay->next.ss_family == AF_INET6 ? sizeof(struct sockaddr_in6) : sizeof(struct sockaddr_in)) < 0)
		return false;
	recv(relay->receiver, token, sizeof relay->received, MSG_DONTWAIT);
	return true;
}

static int read_relay(PyObject *given, struct relay *relay)
{
	const char *source, *next;
	Py_ssize_t size;
	struct address target;
	int port;
	relay->receiver = -1;
	relay->after = -1;
	if (given == Py_None)
		return 0;
	if (!PyArg_ParseTuple(given, "iiy#sIIsi", &relay->receiver, &relay->sender, &relay->like, &size, &source,
			      &relay->me, &relay->fcc_max, &next, &port))
		return -1;
	if (size != TOKEN_SIZE || !read_address(source, &relay->source) || !read_address(next, &target)) {
		PyErr_SetString(PyExc_ValueError, "invalid token template or address");
		return -1;
	}
	memset(&relay->next, 0, sizeof relay->next);
	relay->next.ss_family = (sa_family_t)target.family;
	if (target.family == AF_INET6) {
		struct sockaddr_in6 *to = (struct sockaddr_in6 *)&relay->next;
		to->sin6_port = htons((uint16_t)port);
		memcpy(&to->sin6_addr, target.bytes, sizeof to->sin6_addr);
	} else {
		struct sockaddr_in *to = (struct sockaddr_in *)&relay->next;
		to->sin_port = htons((uint16_t)port);
		memcpy(&to->sin_addr, target.bytes, sizeof to->sin_addr);
	}
	return 0;
}

static int read_clients(PyObject *given, struct client *clients)
{
	Py_ssize_t index, count = PyTuple_GET_SIZE(given);
	if (count > CLIENTS_MAX) {
		PyErr_SetString(PyExc_ValueError, "too many clients for the fast path");
		return -1;
	}
	for (index = 0; index < count; index++) {
		struct client *client = clients + index;
		client->undone = NOTHING;
		client->pending = 0;
		if (!PyArg_ParseTuple(PyTuple_GET_ITEM(given, index), "innnKi", &client->data, &client->size,
				      &client->at, &client->free, &client->semaphore, &client->stream))
			return -1;
		if (client->at < 0 || client->at >= client->size || client->free > client->size) {
			PyErr_SetString(PyExc_ValueError, "offset or free space exceeds the client's ring buffer");
			return -1;
		}
	}
	return (int)count;
}

/* Return an unexpected datagram unchanged, as (data, source, segment size). */
static PyObject *raw_datagram(const struct received *received)
{
	char source[INET6_ADDRSTRLEN] = "";
	inet_ntop(received->from.ss_family, address_of(&received->from), source, sizeof source);
	return Py_BuildValue("(y#si)", received->data, received->size, source, received->segment);
}

static PyObject *result(PyObject *taken, const struct epoll_event *events, int found, PyObject *left, int error,
			const struct client *clients, int count, const struct relay *relay)
{
	PyObject *ready = PyList_New(found), *states = PyList_New(count), *passed;
	int index;
	for (index = 0; ready && index < found; index++)
		PyList_SET_ITEM(ready, index, Py_BuildValue("(iI)", events[index].data.fd, events[index].events));
	for (index = 0; states && index < count; index++)
		PyList_SET_ITEM(states, index, Py_BuildValue("(nii)", clients[index].at, (int)clients[index].undone,
							     clients[index].pending));
	passed = relay->after < 0 ? Py_NewRef(Py_None)
				  : Py_BuildValue("(ndy#y#)", relay->after, relay->at, relay->received,
						  (Py_ssize_t)TOKEN_SIZE, relay->sent, (Py_ssize_t)TOKEN_SIZE);
	/* "N" steals the references, and the result is NULL if any of them is NULL. */
	return Py_BuildValue("(NNNiNN)", taken, ready, left, error, states, passed);
}

/* Return whether only the message and token sockets are ready, and report which of them are. */
static bool is_expected(const struct epoll_event *events, int found, int receiver, const struct relay *relay,
			bool *messages, bool *token)
{
	int index;
	*messages = *token = false;
	for (index = 0; index < found; index++) {
		if (events[index].events != EPOLLIN)
			return false;
		if (events[index].data.fd == receiver)
			*messages = true;
		else if (events[index].data.fd == relay->receiver)
			*token = true;
		else
			return false;
	}
	return found > 0;
}

PyDoc_STRVAR(take_doc,
"take(epoll, receiver, timeout_s, together_s, like, numbers_at, payload_at, data_at, source, seq, most, room, head,\n"
"     clients, token)\n"
"\n"
"Wait on `epoll`, then read datagrams from the socket `receiver` while they match the template `like`, have\n"
"consecutive sequence numbers from `seq`, and come from the address `source`. A datagram may differ from the template\n"
"in its numbers and message data, and may hold several messages. Read about `most` datagrams, never more than `room`.\n"
"Write `head` and the data to each client, given as (data descriptor, size, offset, free bytes, semaphore address,\n"
"stream descriptor). Datagrams that arrive within `together_s` of others are drained and written as one batch.\n"
"`token` is None or (receiver, sender, like, source, own id, maximum fcc, next address, port). If given, forward one\n"
"token that matches its template except for the numbers, then continue reading messages.\n"
"\n"
"Return: the accepted datagrams; the other epoll events; a datagram that was read but did not match, as (data, source,\n"
"segment size if it holds several), or None; the socket's errno, or 0; for each client the new offset, the remaining\n"
"work (0 none, 1 the bytes in its stream, 2 those and the semaphore, 3 everything) and the number of trailing messages\n"
"that it applies to; and, if a token was forwarded, the number of datagrams before it, the time (CLOCK_MONOTONIC),\n"
"and the token as received and as sent.");

static PyObject *take(PyObject *module, PyObject *arguments)
{
	struct epoll_event events[EVENTS_MAX];
	struct client clients[CLIENTS_MAX];
	struct expected expected;
	struct received received;
	struct relay relay;
	struct chunks chunks = {0};
	const char *source;
	double timeout, together_s, now, end, read_at;
	Py_ssize_t most, room, count_taken;
	PyObject *given, *token, *taken, *left = NULL;
	int epoll, receiver, count, index, found = 0, error = 0;
	bool proceed = true, more, messages_wait, token_waits;

	(void)module;
	if (!PyArg_ParseTuple(arguments, "iiddy#nnnsInny#O!O", &epoll, &receiver, &timeout, &together_s, &expected.like,
			      &expected.size, &expected.numbers_at, &expected.payload_at, &expected.data_at, &source,
			      &expected.seq, &most, &room, &chunks.head, &chunks.head_size, &PyTuple_Type, &given,
			      &token))
		return NULL;
	if (expected.numbers_at < 0 || expected.payload_at < expected.numbers_at + NUMBERS_SIZE ||
	    expected.data_at < expected.payload_at + PACKET_HEAD + LENGTH_SIZE || expected.size < expected.data_at ||
	    !read_address(source, &expected.source)) {
		PyErr_SetString(PyExc_ValueError, "invalid message template or source address");
		return NULL;
	}
	count = read_clients(given, clients);
	if (count < 0 || read_relay(token, &relay) < 0)
		return NULL;
	chunks.data_size = expected.size - expected.data_at;
	chunks.each = (chunks.head_size + chunks.data_size + WORD - 1) / WORD * WORD;
	chunks.most = chunks.each * BATCH_MAX > BATCH_BYTES ? BATCH_BYTES / chunks.each : BATCH_MAX;
	taken = PyList_New(0);
	if (!taken)
		return NULL;

	now = read_at = monotonic();
	end = now + timeout;
	while (proceed && PyList_GET_SIZE(taken) < most && have_room(clients, count, chunks.each)) {
		Py_BEGIN_ALLOW_THREADS
		found = epoll_wait(epoll, events, EVENTS_MAX, milliseconds(end - now));
		Py_END_ALLOW_THREADS
		now = monotonic();
		if (now >= end || !is_expected(events, found, receiver, &relay, &messages_wait, &token_waits))
			break;
		found = 0;
		if (token_waits && relay.after >= 0)
			/* The node must first be told about the previous token. */
			break;
		chunks.count = 0;
		/* Drain the socket before a token, because the token covers all messages sent before it. */
		more = token_waits || now - read_at < together_s;
		if (messages_wait)
			read_at = now;
		while (messages_wait) {
			Py_ssize_t messages;
			error = receive(receiver, &received);
			if (error)
				break;
			count_taken = PyList_GET_SIZE(taken);
			messages = next_messages(&expected, &received, room - count_taken);
			if (!messages || chunks.count + messages > chunks.most ||
			    !have_room(clients, count, (chunks.count + messages) * chunks.each)) {
				left = raw_datagram(&received);
				if (!left)
					goto failed;
				break;
			}
			if (collect(&expected, &received, taken, &chunks) < 0)
				goto failed;
			messages_wait = more && chunks.count <= chunks.most / 2 && PyList_GET_SIZE(taken) < most;
		}
		for (index = 0; chunks.count && index < count; index++) {
			deliver(clients + index, &chunks);
			proceed = proceed && clients[index].undone == NOTHING;
		}
		if (error == EAGAIN)
			error = 0;
		proceed = proceed && !left && !error;
		if (token_waits && proceed) {
			if (!pass_token(&relay, expected.seq - 1)) {
				events[0].data.fd = relay.receiver;
				events[0].events = EPOLLIN;
				found = 1;
				break;
			}
			relay.after = PyList_GET_SIZE(taken);
			relay.at = now;
		}
	}
	/* epoll_wait was interrupted by a signal, or failed in a way that the caller's own poll will report. */
	if (found < 0)
		found = 0;
	return result(taken, events, found, left ? left : Py_NewRef(Py_None), error, clients, count, &relay);

failed:
	Py_DECREF(taken);
	return NULL;
}

static PyMethodDef methods[] = {{"take", take, METH_VARARGS, take_doc}, {0}};

static struct PyModuleDef definition = {
	PyModuleDef_HEAD_INIT, .m_name = "totemd.daemon.lone", .m_doc = "Fast path in C for uniform messages.", .m_methods = methods,
};

PyMODINIT_FUNC PyInit_lone(void)
{
	return PyModule_Create(&definition);
}
