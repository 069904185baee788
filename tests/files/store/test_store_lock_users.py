"""Which users a store reports as near their limit on locks."""

from totemd.files.core.locks import Lock, Session
from totemd.files.core.survey import Report, decode_report, encode_report
from totemd.files.store.locks.users import KNOWN_MAX, LockUsers
from totemd.measures import LockUser

HERE, THERE = b"12345678", b"another1"


def held(user, count, life=HERE):
    return {f"{user}/{life.hex()}{number}": Lock(Session(life, 1), 1, 1000) for number in range(count)}


def test_a_user_is_named_from_80_percent_until_below_70():
    users = LockUsers()
    users.connected("alice")
    counts = (799, 800, 750, 700, 699, 750, 1000)
    named = [count for count in counts if users.near_limit(held("alice", count), HERE, 1000)]
    assert named == [800, 750, 700, 1000]


def test_only_the_locks_of_this_nodes_users_count():
    users = LockUsers()
    users.connected("alice")
    users.connected("bob")
    locks = held("jobs", 900) | held("bob", 900, THERE) | held("alice", 500, THERE) | held("alice", 400)
    assert users.near_limit(locks, HERE, 1000) == [LockUser("alice", 900, 1000, 400, "")]


def test_the_user_who_connected_longest_ago_is_forgotten():
    users = LockUsers()
    for user in ("alice", "bob", "alice", *map(str, range(KNOWN_MAX - 1))):
        users.connected(user)
    found = users.near_limit(held("alice", 900) | held("bob", 900), HERE, 1000)
    assert [each.user for each in found] == ["alice"]


def test_the_report_carries_the_users():
    report = Report(1, False, "", 0, 0, lock_users=(LockUser("alice", 900, 1000, 400, "worker (pid 7)"),))
    assert decode_report(encode_report(report, asks=True)) == (report, True)
