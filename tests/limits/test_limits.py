"""Every row of docs/limits.md is tried with 256 MiB of memory and 5 s of CPU time, or says why it cannot be."""

import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from limits_page import SECTIONS

TESTS = Path(__file__).parents[1]


class Untried(str):
    """The reason why no test reaches a limit under the cap."""


def own(*names):
    return tuple(f"limits/limit_cases.py::test_{name}" for name in names)


def service(*cases):
    return own(*(f"service[{case}]" for case in cases))


def command(name):
    """Name a test of test_oversized_input.py, which caps its commands itself."""
    return (f"{SELF_CAPPED}::test_{name}",)


SELF_CAPPED = "limits/test_oversized_input.py"

ABOVE_CAP = Untried("the limit itself allows 256 MiB or more")
ON_DISK = Untried("it bounds what is kept on disk, and refuses no input")
A_TIME = Untried("it is a timeout, and takes no input")
DELAYS = Untried("further requests wait unread in the socket, so there is no input to refuse")

CASES = {
    # Cluster and daemon
    "Nodes in a ring": (
        "config/test_config_nodes.py::test_too_many_nodes",
        "services/test_votequorum_service.py::test_unbounded_node_ids_do_not_exhaust_memory",
    ),
    "Votes of a node in a managed cluster": own("ticket[votes]"),
    "Removed nodes that a cluster remembers": (
        "managed/test_managed_removal.py::test_removal_works_when_the_tombstone_list_is_full",
    ),
    "Lifetime of a ticket": own("ticket[ttl_s]"),
    "Nodes that join with one ticket": own("ticket[uses]"),
    "Clusters per witness": ("witness/test_witness_storage.py::test_forgetting_a_cluster_frees_its_place",),
    "Message size": (
        "ipc/native/test_ipc_requests.py::test_multicast_has_a_size_limit",
        "ipc/native/test_ipc_frames.py::test_a_length_above_the_limit_is_refused_before_its_bytes_arrive",
    ),
    "Length of a process group name": own("group_name"),
    "Group memberships per node": own("memberships_of_a_node"),
    "Group memberships per cluster": own("memberships_of_a_cluster"),
    "Clients of the native socket": own("native_clients"),
    "Clients of corosync's libraries": ABOVE_CAP,
    "Subscriptions and groups per connection": (
        "ipc/native/test_ipc_session.py::test_subscriptions_are_bounded_and_have_unique_ids",
    ),
    "Remembered [change ids](http-api.md#repeating-a-change)": ("services/test_tasks.py::test_the_real_limits_hold",),
    "API tokens": ("services/test_api_tokens.py::test_revoked_tokens_stop_counting_and_do_not_return",),
    "Connections of read-only users": ("ipc/native/test_ipc_readers.py::test_readers_cannot_exhaust_connections",),
    "Connections of [applications](installation.md#client-access)": (
        "ipc/native/test_ipc_applications.py::test_applications_cannot_take_all_connections",
    ),
    "Trackers of the cmap": own("cmap_trackers"),
    "Open iterators per connection": (
        "ipc/libqb/test_qb_cmap.py::test_iterators_are_bounded_and_per_connection",
        "ipc/libqb/test_qb_cpg.py::test_iterations_are_bounded",
    ),
    "Output buffered for a client that does not read": (
        "ipc/native/test_ipc_session.py::test_a_client_is_disconnected_at_the_backlog_limit",
    ),
    "Output buffered for a client that reads": ABOVE_CAP,
    "The same for a client of corosync's libraries, or for the store": ABOVE_CAP,
    "Output buffered for all clients": ABOVE_CAP,
    "Cluster history per node": ("services/test_history_service.py::test_all_nodes_truncate_history_identically",),
    "Size of the entries that clients add to a node's member record": (
        "node/test_node_member_records.py::test_invalid_entries_are_refused",
    ),
    "Keys in the configuration map (cmap)": own("cmap_keys"),
    "Length of a cmap key": own("cmap_key_and_value"),
    "Size of a cmap value": own("cmap_key_and_value"),
    "Total size of cmap keys and values": own("cmap_bytes"),
    "Expected votes in a ring with corosync nodes": Untried("it is corosync's limit, of which totemd only warns"),
    "Alert handlers": own("alert_handlers"),
    # Shared files
    "File size": own("file_size") + command("a_huge_or_endless_file"),
    "Total size": own("total_size"),
    "Files, directories and links": own("entries"),
    "Directories with a [quota](files.md#quotas)": own("quotas"),
    "Replicas": ("files/core/test_files_state.py::test_the_set_of_replicas_is_bounded_and_never_becomes_empty",),
    "Length of a path": own("path_length"),
    "Directory depth": own("depth"),
    "Steps of one transaction": own("steps"),
    "Entries in one `read_tree`, or in a directory that is moved or removed": own("entries_of_a_removal"),
    "Queued writes on one node": own("queued_writes"),
    "[Older versions](file-backup.md#older-versions) on each node": ON_DISK,
    "[Rescued files](mount.md#rescued-files) on each node": ON_DISK,
    "Lines in the cluster log": ("files/core/test_files_notes.py::test_the_log_keeps_the_last_entries",),
    "Values that a node publishes": (
        "files/core/test_files_notes.py::test_value_limits_are_enforced_locally_and_remotely",
    ),
    # Clients of the shared files
    "Connections of one user": own("connections_of_a_user"),
    "Watches on one connection": own("watches[connection]"),
    "Watches of one user": own("watches[user]"),
    "Unread changes of one connection": own("unread_changes"),
    "Changes that a watch can catch up on": own("catching_up"),
    "Writes after which `outcome` may no longer know a write": (
        "files/core/test_files_operations.py::test_remembered_outcomes_are_bounded",
    ),
    "Requests in progress on one connection": DELAYS,
    "Writes of one user in progress": DELAYS,
    "Unfinished `read_tree` calls of one user": ABOVE_CAP,
    "Unanswered lock requests of one user": own("lock_requests_of_a_user"),
    # Locks, leases and elections
    "Locks and leases": own("locks"),
    "Locks and leases of one user other than root": own("locks_of_a_user"),
    "Length of a lock's name": own("lock_name_and_lease"),
    "Time of a lease": own("lock_name_and_lease"),
    "Waiters for one lock": ("files/core/test_files_locks.py::test_waiters_are_bounded_and_removed_with_their_store",),
    "Leased files": own("leased_files"),
    "Length of a leader's value": ("client/test_client_election.py::test_mistakes_are_reported_and_overwrite_nothing",),
    # Services
    "Services in a cluster": service("services"),
    "Length of a service's name": service("name"),
    "Units and addresses of a service": service("units"),
    "`--shared` units of a service": service("shared"),
    "Named payloads of a service": service("payloads"),
    "Services that one starts after": service("after", "apart"),
    "Acknowledged warnings of a service": service("acknowledged"),
    "A check's URL or command": service("command"),
    "`--check-interval`, `--check-timeout`": service("interval", "timeout"),
    "`--check-failures`": service("failures"),
    "`--startup-time`, `--stop-limit`": service("startup", "stop"),
    "`--restart-wait`": service("restart"),
    "`--stall-timeout`": service("stall"),
    # Input files
    "Files of services": command("a_costly_file_of_services")
    + own("largest_files_of_services", "many_services_with_long_lists"),
    "corosync.conf": command("a_huge_or_endless_file") + own("configuration"),
    "Firewall ruleset": command("a_huge_or_endless_file"),
    "Source of `files import` and `files put -r`": command("a_costly_archive"),
    "Extended headers of an archive": command("a_costly_archive"),
    "Frame of a capture": command("a_huge_file_with_a_plausible_beginning"),
    # HTTP API
    "Request body": own("request_body", "nested_request_body"),
    "Requests per second": ("web/test_web_parts.py::test_no_second_has_more_requests_than_the_limit",),
    "Ordinary requests in progress": Untried("it needs 32 requests that hang in a running web service"),
    "Event streams and requests for locks in progress": (
        "web/test_http_api.py::test_open_streams_are_limited_and_do_not_block_requests",
    ),
    "Idle time of a connection": A_TIME,
    "Locks in the cluster at which an operator gets no more": Untried("5000 requests take 100 s at the API's rate"),
    "Backups at once": Untried("it needs two backups that hang in a running web service"),
    "Duration of a request": A_TIME,
    "Wait for a lock": A_TIME,
}


def by_file():
    names = defaultdict(set)
    for case in CASES.values():
        for test in () if isinstance(case, Untried) else case:
            file, _, name = test.partition("::")
            names[file].add(name)
    return names


def test_every_limit_has_a_case_or_a_reason():
    rows = [limit for _, _, section in SECTIONS for limit, _, _ in section]
    assert sorted(rows) == sorted(CASES)


def test_every_case_exists_and_is_used():
    for file, names in by_file().items():
        defined = set(re.findall(r"^(?:async )?def (test_\w+)", (TESTS / file).read_text(), re.MULTILINE))
        used = {name.partition("[")[0] for name in names}
        assert used == defined if file.endswith("limit_cases.py") else used <= defined


@pytest.mark.slow
@pytest.mark.realtime
@pytest.mark.parametrize("file", sorted(by_file().keys() - {SELF_CAPPED}))
def test_the_cases_pass_under_the_cap(file):
    tests = [f"{TESTS / file}::{name}" for name in sorted(by_file()[file])]
    # Below `tmp_path`, the paths of sockets would be too long.
    with TemporaryDirectory() as directory:
        options = ["-q", "--tb=short", "-p", "capped", "-p", "no:cacheprovider", f"--basetemp={directory}/run"]
        command = [sys.executable, "-m", "pytest", *options, *tests]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]
