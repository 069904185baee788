"""Adding a witness to the text of a corosync.conf, and removing it."""

import os
from dataclasses import replace
from itertools import combinations

import pytest

from totemd.config import load
from totemd.config.model import WitnessSettings
from totemd.managed.editing.nodelist import ListedNode, add_node, mark_leaving, new_cluster, remove_node
from totemd.managed.editing.witness import add_witness, drop_witness
from totemd.managed.identity import new_identity
from totemd.services.changes.witness import witness_problem

OPTIONS = ("two_node: 1", "wait_for_all: 1", "expected_votes: 2")
WITNESS = WitnessSettings(b"i" * 16, "2001:db8::9", 5407, b"f" * 32)


def listed(nodeid, votes=1):
    identity = new_identity(os.urandom)
    return ListedNode(nodeid, f"n{nodeid}", f"192.0.2.{nodeid}", identity.uuid, identity.public_key, votes)


def loaded(text):
    return load(text, file="sea", resolve=lambda name, _: [name], local_addresses=["192.0.2.1"])


def witness_in(text):
    return loaded(text).quorum.witness


TEXT = add_node(new_cluster(name="sea", cluster_id=b"c" * 16, node=listed(1), transport="udpu"), listed(2))


@pytest.mark.parametrize("options", [some for count in range(4) for some in combinations(OPTIONS, count)])
def test_a_witness_replaces_the_two_node_options_and_nothing_else(options):
    text = add_witness(TEXT.replace("quorum {", "\n\t".join(["quorum {", *options])), WITNESS)
    assert witness_in(text) == WITNESS
    assert drop_witness(text) == TEXT


def test_only_a_leaving_voter_retires_the_witness():
    text = add_witness(add_node(TEXT, listed(3, votes=0)), WITNESS)
    assert [witness_in(mark_leaving(text, nodeid)) for nodeid in (2, 3)] == [None, WITNESS]


WITNESSED = add_witness(TEXT, WITNESS)


@pytest.mark.parametrize(
    ("old", "new", "members", "refusal"),
    [
        (TEXT, WITNESSED, (1, 2), None),
        (TEXT, WITNESSED, (1,), "adding a witness needs both nodes"),
        (add_node(TEXT, listed(3)), WITNESSED, (1, 2, 3), "exactly two voting nodes"),
        (
            TEXT,
            add_witness(add_node(remove_node(TEXT, 2, 2), listed(3)), WITNESS),
            (1, 2),
            "must not add, remove or replace",
        ),
        (WITNESSED, TEXT, (1, 2), None),
        (WITNESSED, TEXT, (1,), "removing the witness needs both nodes"),
        (WITNESSED, remove_node(TEXT, 2, 2), (1,), None),
        (WITNESSED, add_witness(TEXT, replace(WITNESS, ident=b"j" * 16)), (1, 2), "id cannot change"),
    ],
    ids=["add", "add alone", "add to three", "add and replace", "remove", "remove alone", "remove both", "exchange"],
)
def test_a_witness_comes_and_goes_only_with_the_consent_of_both_voters(old, new, members, refusal):
    problem = witness_problem(loaded(old), loaded(new), members)
    assert problem is None if refusal is None else refusal in problem
