"""Rows for the operations on the space of the shared files."""

from contextlib import contextmanager

from operation_rows import Row
from rows_data import store, tree

from totemd.files.reserved import QUOTAS


@contextmanager
def limited_tree(cluster):
    """The directory /t, with a quota of 9 entries."""
    with tree(cluster) as values, store(cluster) as files:
        files.put(QUOTAS, b"0 9 /t\n", mode=0o600)
        try:
            yield values
        finally:
            files.remove(QUOTAS)


def has_both_limits(cluster, values, result):
    with store(cluster) as files:
        return files.get(QUOTAS).data == b"1024 9 /t\n" and result["directory"]


def usage_of_tree(cluster, values, result):
    assert result["total"]["bytes"] == len("now\n")
    # Only the API adds warnings to a result that changes nothing.
    return {key: value for key, value in result.items() if key != "warnings"}


ROWS = (
    Row(
        "show_file_usage",
        "viewer",
        "files du /t",
        "GET /file-usage?path=/t",
        None,
        tree,
        usage_of_tree,
    ),
    Row("list_file_quotas", "admin", "files quota", "GET /file-quotas", None, limited_tree),
    Row(
        "set_file_quota",
        "admin",
        "files quota /t --total 1K",
        "PATCH /file-quotas/t",
        {"total_bytes": 1024},
        limited_tree,
        has_both_limits,
    ),
)
