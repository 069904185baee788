"""Checks whether an API token's role is sufficient for a request. Used by totemd, totemd-files and the web server."""

from totemd.limits import API_ROLES


def role_denial(name: str, role: str, required: str) -> str:
    """Return an error message if the API token `name` has a lower role than `required`, or else an empty string."""
    sufficient = API_ROLES[API_ROLES.index(required) :]
    if role in sufficient:
        return ""
    return (
        f"API token {name!r} has the role {role}, but this request requires {' or '.join(sufficient)}. "
        f"Use another token, or create one: totemctl token create NAME --role {required}"
    )
