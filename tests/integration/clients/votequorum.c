/* libvotequorum, call by call: see player.h. */
#include <corosync/votequorum.h>

#define LIBRARY(function) votequorum_##function
#include "player.h"

static votequorum_ring_id_t last_ring;

static void on_quorum(votequorum_handle_t handle, uint64_t context, uint32_t quorate, uint32_t count,
		      votequorum_node_t *nodes)
{
	printf("! quorum %d context %" PRIu64 " %u [", slot_of(handle), context, quorate);
	for (uint32_t i = 0; i < count; i++)
		printf("%s%u:%u", i ? " " : "", nodes[i].nodeid, nodes[i].state);
	printf("]\n");
}

static void on_expected(votequorum_handle_t handle, uint64_t context, uint32_t expected)
{
	printf("! expected %d context %" PRIu64 " %u\n", slot_of(handle), context, expected);
}

static void on_nodes(votequorum_handle_t handle, uint64_t context, votequorum_ring_id_t ring, uint32_t count,
		     uint32_t *nodes)
{
	last_ring = ring;
	printf("! nodes %d context %" PRIu64 " ring %u.%" PRIu64 " [", slot_of(handle), context, ring.nodeid, ring.seq);
	for (uint32_t i = 0; i < count; i++)
		printf("%s%u", i ? " " : "", nodes[i]);
	printf("]\n");
}

CALL(make_open)
{
	votequorum_callbacks_t callbacks = {on_quorum, on_expected, on_nodes};
	cs_error_t status = votequorum_initialize(&slot->handle, &callbacks);
	opened(slot, status);
	result(status, "");
}

/* info S NODEID */
CALL(make_info)
{
	struct votequorum_info info;
	memset(&info, 0, sizeof(info));
	cs_error_t status = votequorum_getinfo(slot->handle, (unsigned int)number(&words[0]), &info);
	if (status == CS_OK)
		result(status, "node %u state %u votes %u expected %u highest %u total %u quorum %u flags %u device %u %s",
		       info.node_id, info.node_state, info.node_votes, info.node_expected_votes, info.highest_expected,
		       info.total_votes, info.quorum, info.flags, info.qdevice_votes, info.qdevice_name);
	else
		result(status, "");
}

CALL(make_expected)
{
	result(votequorum_setexpected(slot->handle, (unsigned int)number(&words[0])), "");
}

/* votes S NODEID VOTES */
CALL(make_votes)
{
	result(votequorum_setvotes(slot->handle, (unsigned int)number(&words[0]), (unsigned int)number(&words[1])), "");
}

/* track S CONTEXT FLAGS */
CALL(make_track)
{
	result(votequorum_trackstart(slot->handle, number(&words[0]), (unsigned int)number(&words[1])), "");
}

CALL(make_untrack)
{
	result(votequorum_trackstop(slot->handle), "");
}

CALL(make_context)
{
	void *context = NULL;
	cs_error_t status;
	if (count)
		status = votequorum_context_set(slot->handle, (void *)(uintptr_t)number(&words[0]));
	else
		status = votequorum_context_get(slot->handle, &context);
	result(status, "%" PRIuPTR, (uintptr_t)context);
}

CALL(make_register)
{
	result(votequorum_qdevice_register(slot->handle, words[0].text), "");
}

CALL(make_unregister)
{
	result(votequorum_qdevice_unregister(slot->handle, words[0].text), "");
}

CALL(make_rename)
{
	result(votequorum_qdevice_update(slot->handle, words[0].text, words[1].text), "");
}

/* poll S NAME VOTE [stale]: for the ring of the last "nodes" event */
CALL(make_poll)
{
	votequorum_ring_id_t ring = last_ring;
	ring.seq -= count > 2;
	result(votequorum_qdevice_poll(slot->handle, words[0].text, (unsigned int)number(&words[1]), ring), "");
}

CALL(make_master_wins)
{
	result(votequorum_qdevice_master_wins(slot->handle, words[0].text, (unsigned int)number(&words[1])), "");
}

static const struct call calls[] = {
	{"open", make_open},	     {"close", make_close},	    {"info", make_info},
	{"expected", make_expected}, {"votes", make_votes},	    {"track", make_track},
	{"untrack", make_untrack},   {"context", make_context},	    {"register", make_register},
	{"unregister", make_unregister}, {"rename", make_rename}, {"poll", make_poll},
	{"master_wins", make_master_wins}, {NULL, NULL},
};
