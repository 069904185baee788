"""The ways in which programs announce what they support outside the member record are frozen.

If one of these tests fails, follow "Add a capability" in CONTRIBUTING.md instead of changing it.
"""

from totemd.files.store import server
from totemd.ids import RingId
from totemd.ipc.native import session
from totemd.node.links import admission
from totemd.wire import changes, nodelists, packets, sync


def numbers(module, prefix=""):
    named = {name: value for name, value in vars(module).items() if name.isupper() and name.startswith(prefix)}
    return sorted({value for value in named.values() if type(value) is int})


def test_the_bits_of_a_join():
    assert numbers(packets, "FEATURE_") == [2, 4, 8, 128]
    assert numbers(packets, "JOIN_") == [1, 2, 4, 8, 16, 96]


def test_the_flags_of_service_messages():
    assert (
        sync.encode_service_build(sync.ServiceBuild(RingId(1, 1), (), True))[sync.SERVICE_BUILD_SIZE :] == b"\1\0\0\0"
    )
    assert numbers(sync, "_AT_") == [1]
    assert numbers(changes, "FLAG") == [1, 2, 4, 24]
    assert (nodelists.FORMAT, numbers(nodelists, "FLAG_")) == (1, [1, 2])


def test_the_bits_of_the_handshake():
    assert (admission.FEATURES, admission._IMPLIED, admission.ASKS_FOR_ADDRESS) == (0, 83, 32)


def test_the_lists_of_the_sockets():
    assert " ".join(session.FEATURES) == (
        "quiet whisper presence lease_poll link_matrix hosts keepalive api_tokens witness node_set ticket_uses "
        "node_replace replicas_report token_announce note_service"
    )
    assert " ".join([*server.READ_FEATURES, *server.LOCK_FEATURES, server.WEB_FEATURE]) == (
        "consistent_reads read_tree leased_files conditions lock_tickets candidates web_certificates"
    )
