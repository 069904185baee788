"""The table of API tokens has format 1 until the cluster version is committed, and loses nothing on its way to 2."""

from contextlib import suppress
from itertools import product

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from test_api_tokens import NODES, TokenTables, digest

from totemd.errors import BadPacket, ServiceError
from totemd.limits import API_ROLES
from totemd.record import replace
from totemd.services import derived_credentials as facts
from totemd.services.token_migrations import decode_any_table, encode_format_1, shortened
from totemd.services.token_table import (
    SIGNATURE,
    StoredToken,
    TokenTable,
    encode_table,
    state_file_content,
    table_in_state_file,
)
from totemd.wire.service import SERVICE_HEADER_SIZE
from worlds.histories import Releases

times = st.integers(2, 2**36 - 1)
digests = st.integers().map(lambda number: digest(str(number)))


@st.composite
def tokens(draw):
    role = draw(st.sampled_from(API_ROLES))
    hashed = shortened(draw(digests)) if role == "oncall" else draw(digests)
    name = draw(st.sampled_from(["a", "created-by", "ticket-all", "x" * 64]))
    return StoredToken(hashed, name, role, draw(times), draw(times | st.just(0)), draw(st.booleans()))


any_fact = st.one_of(
    st.builds(facts.creation, digests, digests),
    st.builds(facts.descendants_revocation, digests),
    st.builds(facts.seen_age, digests, times),
    st.builds(facts.corrected_expiry, digests, times, revision=st.integers(1, 2**32 - 1)),
    st.builds(facts.ticket_revocation, st.sampled_from(["all", "0123abcd"]), times),
)
tables = st.builds(TokenTable, st.lists(tokens()).map(tuple), st.lists(any_fact).map(tuple), times | st.just(0))


@given(tables)
def test_both_formats_hold_the_whole_table(table):
    assert decode_any_table(encode_format_1(table)) == table
    assert decode_any_table(encode_table(table)) == table
    assert b"\0oncall\0" not in encode_table(table)


values = st.recursive(
    st.integers(-1, 2**40) | st.booleans() | st.binary(max_size=33) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=6),
)


@given(
    st.binary(max_size=300)
    | st.binary(min_size=114, max_size=114)
    | (st.binary() | values.map(msgpack.packb)).map(lambda body: SIGNATURE + b"2\n" + body)
)
def test_a_malformed_table_is_rejected(data):
    with suppress(BadPacket):
        table = decode_any_table(data)
        assert decode_any_table(encode_table(table)) == table
        encode_format_1(table)


@pytest.mark.parametrize(
    "body",
    [
        [[[bytes(31), "a", "admin", 1, 0, False]], [], 0],
        [[[digest("a"), "a b", "admin", 1, 0, False]], [], 0],
        [[[digest("a"), "a", "root", 1, 0, False]], [], 0],
        [[[digest("a"), "a", "admin", 1, 0, 0]], [], 0],
        [[], [["created-by", bytes(16), 0, 0, b""]], 0],
        [[], [["ticket-revoked", b"\xff", 0, 1, b""]], 0],
        [[], [["seen-for", bytes(16), 0, -1, b""]], 0],
        [[], [], 2**36],
    ],
)
def test_a_field_that_no_daemon_writes_is_rejected(body):
    with pytest.raises(BadPacket, match="damaged"):
        decode_any_table(SIGNATURE + b"2\n" + msgpack.packb(body))


def test_a_later_format_is_not_called_damaged():
    with pytest.raises(BadPacket, match="a newer release has written it"):
        decode_any_table(SIGNATURE + b"3\n")


def upgrading():
    """Return a cluster before its commit, with a token of each role, a revoked one and a revoked ticket."""

    class Upgrading(TokenTables):
        releases = Releases(committed=False, daemons=False)

    cluster = Upgrading(NODES)
    cluster.form(NODES)
    for role in (*API_ROLES, "revoked"):
        cluster.create(1, role, role if role in API_ROLES else "admin")
    cluster.nodes[1].revoke("revoked", lambda _: None, descendants=True)
    cluster.nodes[1].revoke_ticket("0123abcd", lambda _: None)
    cluster.settle()
    return cluster


def stored(cluster, file):
    return table_in_state_file(cluster.name, cluster.disks[1].files[file])


def assert_whole(cluster):
    tokens = cluster.nodes[1]
    assert [tokens.verify(digest(role)).role for role in API_ROLES] == list(API_ROLES)
    with pytest.raises(ServiceError, match="revoked"):
        tokens.verify(digest("revoked"))
    assert tokens.derived.revokes_ticket("0123abcd", 0)


@pytest.mark.parametrize("writes_before_the_crash", [0, 1, 2])
def test_the_commit_migrates_the_file_whenever_the_node_crashes(writes_before_the_crash):
    cluster = upgrading()
    cluster.releases.daemons = True
    cluster.nodes[1].migrate()
    cluster.settle()
    assert set(cluster.disks[1].files) == {"api_tokens_1"}
    before = decode_any_table(stored(cluster, "api_tokens_1"))

    cluster.releases.committed = True
    cluster.nodes[1].migrate()
    for _ in range(writes_before_the_crash):
        cluster.disks[1].write()
    cluster.start(1)
    assert_whole(cluster)
    cluster.form([1])
    cluster.settle()
    assert stored(cluster, "api_tokens_1") == b""
    assert stored(cluster, "token_table_1") == encode_table(before)


def test_the_old_file_stays_until_the_new_one_is_written():
    cluster = upgrading()
    cluster.releases.committed = True
    cluster.nodes[1].migrate()
    cluster.disks[1].write("no space")
    cluster.settle()
    cluster.start(1)
    assert_whole(cluster)


def test_a_revocation_in_the_new_file_outlasts_a_crash_before_the_old_one_is_emptied():
    cluster = upgrading()
    cluster.releases.committed = True
    cluster.nodes[1].revoke("admin", lambda _: None)
    cluster.disks[1].write()
    assert stored(cluster, "api_tokens_1")
    cluster.start(1)
    assert cluster.valid(1) == set(API_ROLES) - {"admin"}


def test_what_release_0_6_has_stored_after_the_commit_is_kept():
    """Its daemon starts on a migrated node, gets the tokens from the other members, and writes the old file."""
    cluster = upgrading()
    known = decode_any_table(stored(cluster, "api_tokens_1"))
    cluster.releases.committed = True
    cluster.nodes[1].migrate()
    cluster.settle()

    tokens = [replace(token, revoked=True) if token.name == "admin" else token for token in known.tokens]
    tokens.append(StoredToken(digest("late"), "late", "viewer", 5, 0))
    table = TokenTable(tuple(tokens), (facts.ticket_revocation("4567cdef", 5),))
    cluster.disks[1].files["api_tokens_1"] = state_file_content(cluster.name, encode_format_1(table))
    for _ in range(2):
        cluster.start(1)
        assert cluster.valid(1) == {*API_ROLES, "late"} - {"admin"}
        assert cluster.nodes[1].derived.revokes_ticket("0123abcd", 0)
        assert cluster.nodes[1].derived.revokes_ticket("4567cdef", 0)
        cluster.form([1])
        cluster.settle()
        assert stored(cluster, "api_tokens_1") == b""


def test_a_node_that_loses_its_committed_version_keeps_the_new_format():
    cluster = upgrading()
    cluster.releases.committed = True
    cluster.nodes[1].migrate()
    cluster.settle()
    cluster.releases.committed = False
    cluster.start(1)
    cluster.nodes[1].revoke("admin", lambda _: None)
    cluster.settle()
    cluster.start(1)
    assert cluster.valid(1) == set(API_ROLES) - {"admin"}


@pytest.mark.parametrize(("committed", "daemons"), list(product([False, True], repeat=2)))
def test_the_members_alone_decide_the_format_on_the_ring(committed, daemons):
    cluster = upgrading()
    cluster.releases.committed, cluster.releases.daemons = committed, daemons
    cluster.form(NODES)
    (message,) = cluster.queues[1]
    assert message[SERVICE_HEADER_SIZE:].startswith(SIGNATURE) == daemons


def test_a_new_oncall_token_is_never_sent_as_an_operators_but_its_revocation_is():
    cluster = upgrading()
    cluster.releases.committed = cluster.releases.daemons = True
    cluster.create(1, "new", "oncall")
    cluster.settle()
    assert cluster.nodes[2].verify(digest("new")).digest == digest("new")

    cluster.releases.daemons = False
    cluster.form(NODES)
    assert digest("new") not in cluster.queues[1][0]
    replies = []
    cluster.nodes[1].revoke("new", replies.append)
    cluster.settle()
    assert replies == [None]
    assert "new" not in cluster.valid(2)


@pytest.mark.parametrize("hashed", [bytes(32), shortened(digest("a")), SIGNATURE.ljust(32), digest("oncall")])
def test_a_digest_that_could_be_taken_for_something_else_is_refused(hashed):
    with pytest.raises(ServiceError):
        upgrading().nodes[1].create(hashed, "new", "admin", None, lambda _: None, session=False)
