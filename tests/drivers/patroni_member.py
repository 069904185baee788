"""One Patroni's use of its DCS, driven by JSON lines: patroni_member.py CONFIGURATION.

It hides the differences between Patroni's versions, and calls each method as that version's own loop does.
"""

import json
import sys
from inspect import signature

from patroni.dcs import Cluster, get_dcs
from patroni.exceptions import DCSError

IS_OLD = "last_lsn" in Cluster._fields
VERSION = "index" if IS_OLD else "version"

dcs = get_dcs(json.loads(sys.argv[1]))
seen = None

NO_SITE = {"site": None} if "site" in signature(dcs.manual_failover).parameters else {}


def described(cluster):
    status = cluster if IS_OLD else cluster.status
    return {
        "initialize": cluster.initialize,
        "config": cluster.config and cluster.config.data,
        "leader": cluster.leader and [cluster.leader.name, cluster.leader.data],
        "members": {member.name: member.data for member in cluster.members},
        "failover": None if cluster.failover is None else [cluster.failover.leader, cluster.failover.candidate],
        "sync": [cluster.sync.leader, cluster.sync.sync_standby or None],
        "history": cluster.history and cluster.history.lines,
        "failsafe": cluster.failsafe,
        "lsn": status.last_lsn,
        "slots": status.slots,
        "workers": {group: described(one) for group, one in cluster.workers.items()},
    }


def read():
    global seen
    seen = dcs.get_cluster()
    return described(seen)


def condition(key):
    """The version that this member has last read, which may be outdated."""
    return {VERSION: getattr(getattr(seen, key), VERSION, None)}


def update(lsn=None, slots=None, failsafe=None):
    return dcs.update_leader(*([] if IS_OLD else [seen]), lsn, slots, failsafe)


def write_sync(standby):
    result = dcs.write_sync_state(dcs._name, [standby], *([] if IS_OLD else [0]), **condition("sync"))
    if result and not IS_OLD:
        assert result.version == dcs.get_cluster().sync.version or "etcd3" in sys.argv[1]
    return result


CALLS = {
    "acquire": dcs.attempt_to_acquire_leader,
    "take": dcs.take_leader,
    "update": update,
    "resign": lambda lsn=None: dcs.delete_leader(*([] if IS_OLD else [seen.leader]), lsn),
    "touch": dcs.touch_member,
    "initialize": dcs.initialize,
    "cancel": dcs.cancel_initialization,
    "configure": lambda value: dcs.set_config_value(json.dumps(value), **condition("config")),
    "failover": lambda *names: dcs.manual_failover(*names, **NO_SITE, **condition("failover")),
    "sync": write_sync,
    "unsync": lambda: dcs.delete_sync_state(**condition("sync")),
    "history": lambda lines: dcs.set_history_value(json.dumps(lines)),
    "delete": dcs.delete_cluster,
    "watch": lambda timeout_s: dcs.watch(None, timeout_s),
    "set_ttl": dcs.set_ttl,
}

for line in sys.stdin:
    name, *arguments = json.loads(line)
    try:
        answer = read() if name == "read" else bool(CALLS[name](*arguments))
    except DCSError:
        answer = "DCSError"
    print(json.dumps(answer), flush=True)
