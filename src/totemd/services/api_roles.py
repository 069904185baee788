"""The one table of what API tokens may do. totemd and totemd-files enforce it; the API and the web UI display it.

A token may not send a request that has no row, whatever its role. That keeps forcing quorum, takeover and recovery
with root on the host.
"""

from typing import Final

from totemd.limits import API_ROLES
from totemd.record import record


@record
class Right:
    """The lowest role that may send a request or run an operation."""

    role: str
    audit: str = ""
    """For a change: the event history's text after "API token NAME". The request's arguments are filled in.

    `node` is the name of the node that the request is about, by default this one.
    """


RIGHTS: Final = {
    # Requests to the daemon. Those that are open to readers (`Request.for_readers`) all count as "status".
    "status": Right("viewer"),
    "token_list": Right("admin"),
    "token_create": Right("admin", "requested the API token {name} with the role {role}"),
    "token_revoke": Right("admin", "requested the revocation of API token {name}"),
    "token_announce": Right("operator"),
    "readmit": Right("operator", "requested the readmission of {node}"),
    "pause": Right("operator", "announced that {node} will be paused for up to {seconds} s"),
    "reload": Right("operator", "requested a reload of the configuration on {scope}"),
    "kill": Right("admin", "requested that {node} be stopped"),
    "shutdown": Right("admin", "requested the shutdown of {node}"),
    # An audited request needs quorum, which the last step lacks. The operation announces itself instead.
    "cluster_shutdown": Right("admin"),
    "stop_intent": Right("admin"),
    "task_begin": Right("viewer"),
    "task_update": Right("viewer"),
    "task_get": Right("viewer"),
    "cluster_tickets": Right("admin"),
    "cluster_invite": Right("admin", "requested a join ticket from {node}"),
    "cluster_invite_witness": Right("admin", "requested a ticket for a witness"),
    "cluster_invite_replacement": Right("admin", "requested a ticket to replace {node}"),
    "cluster_set_node": Right("admin", "requested a change of {node}"),
    # Only the length of an id, in case someone passes a whole ticket.
    "cluster_revoke": Right("admin", "requested the revocation of join ticket {ticket!s:.12}"),
    "cluster_revoke_later": Right("admin", "requested that absent nodes revoke join ticket {ticket}"),
    "cluster_remove": Right("admin", "requested the removal of {node}"),
    "config_validate": Right("operator"),
    "config_propose": Right("admin", "requested a configuration change"),
    "config_rollback": Right("admin", "requested a rollback of the configuration to {version}"),
    "config_rotate_key": Right("admin", "requested a new cluster key"),
    "config_renew_keys": Right("admin", "requested new keys for the cluster and its nodes"),
    "cluster_add_link": Right("admin", "requested a new link"),
    "cluster_remove_link": Right("admin", "requested the removal of link {number}"),
    "cluster_remove_witness": Right("admin", "requested the removal of the witness"),
    # Each topic names the further right that it needs.
    "ask": Right("viewer"),
    "token_export": Right("admin"),
    "cmap_list": Right("admin"),
    # Requests to totemd-files.
    "files_copy": Right("admin"),
    "files_status": Right("viewer"),
    "files_stat": Right("viewer"),
    "files_get": Right("viewer"),
    "files_list": Right("viewer"),
    "files_read": Right("viewer"),
    "files_usage": Right("viewer"),
    "files_ports": Right("viewer"),
    "files_watch": Right("viewer"),
    "untrack": Right("viewer"),
    "lock_list": Right("viewer"),
    "files_announced": Right("operator"),
    "files_change": Right("operator"),
    "files_barrier": Right("operator"),
    "files_outcome": Right("operator"),
    "lock_acquire": Right("operator"),
    "lock_withdraw": Right("operator"),
    "lock_renew": Right("operator"),
    "lock_extend": Right("operator"),
    "lock_release": Right("operator"),
    "files_old": Right("admin"),
    "files_old_get": Right("admin"),
    "files_old_at": Right("admin"),
    "files_history": Right("admin"),
    "files_history_get": Right("admin"),
    "files_past": Right("admin"),
    "files_log": Right("admin"),
    "files_limits": Right("admin"),
    "files_forget": Right("admin"),
    # Operations that consist of several requests, and announce themselves with `token_announce`.
    "network_test": Right("operator"),
    "unit_log": Right("oncall"),
    "service_steer": Right("oncall"),
    "files_quota": Right("admin"),
    "files_backup": Right("admin"),
    "service_change": Right("admin"),
}


def role_denial(name: str, role: str, required: str) -> str:
    """Return an error message if the API token `name` has a lower role than `required`, or else an empty string."""
    sufficient = API_ROLES[API_ROLES.index(required) :]
    if role in sufficient:
        return ""
    return (
        f"API token {name!r} has the role {role}, but this request requires {' or '.join(sufficient)}. "
        f"Use another token, or create one: totemctl token create NAME --role {required}"
    )


def request_denial(name: str, role: str, request: str) -> str:
    """Return an error message if the API token `name` may not send `request`, or else an empty string."""
    if request not in RIGHTS:
        return f"the request {request} is not allowed with an API token of any role; use totemctl on a node"
    return role_denial(name, role, RIGHTS[request].role)
