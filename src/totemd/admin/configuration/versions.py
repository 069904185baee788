"""The operations on the whole text of the configuration, on its history, and on the cluster key."""

from typing import Annotated, Final

from totemd.admin import replica_setup
from totemd.admin.configuration import proposals
from totemd.admin.configuration.proposals import Change, Comment, RollbackAfter, as_invalid
from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Field, operation
from totemd.admin.secrets import with_secrets
from totemd.admin.session import Session
from totemd.client import requests
from totemd.client.config_records import ChangeOutcome, ConfigurationVersion, HistoryEntry
from totemd.client.errors import Refused
from totemd.config.parser import parse, value_of
from totemd.errors import ConfigError
from totemd.managed.change import ROLLBACK_AFTER_DEFAULT_S, TEXT_MAX_BYTES, VERSION_MAX, WHAT_MAX
from totemd.managed.text import difference, digest
from totemd.record import record, replace
from totemd.redaction import without_secrets

Text = Annotated[str, Field("The whole corosync.conf", 1, TEXT_MAX_BYTES)]
Version = Annotated[int | None, Field("Version", 0, VERSION_MAX)]
File = Annotated[str, Field("The file from which the text was read", local=True)]

RISK: Final = (
    "The change takes effect on all nodes at once. If quorum is then lost, the change is rolled back, unless it "
    "affects votes, quorum options or keys."
)

LOCAL: Final = (
    Declaration(
        "Edit the configuration",
        "cluster config edit",
        local="It starts an editor on the host. The API validates and applies the text in two requests.",
        summary="Change the configuration in an editor.",
    ),
    Declaration(
        "Renew the encryption session",
        "node renew-session",
        local="It must run inside the cloned or restored virtual machine, as soon as that resumes.",
        summary="Start a new encryption session on this node.",
    ),
    Declaration(
        "Generate a key file",
        "cluster keygen FILE",
        local="It writes a file on the host.",
        summary="Write a new key for a manually configured ring.",
    ),
)


@record
class Comparison:
    """A unified diff. `different` is false if the texts differ only in comments, order, spacing or config_version."""

    version: int
    different: bool
    difference: str


@record
class Validation:
    """The result of validating a configuration on all members, and its unified diff against the active version.

    `outcome` has the nodes' answers. It is null if the text was refused before they were asked.
    """

    valid: bool
    problem: str
    base_version: int
    diff: str
    after_restart: tuple[str, ...] = ()
    outcome: ChangeOutcome | None = None


@record
class Rotation(Change):
    """A new cluster key. `node_keys` says whether the nodes' own keys are new too, which shuts out old disks."""

    node_keys: bool = False


def sees_secrets(session: Session) -> bool:
    """Return whether the caller gets configurations and journals unmasked."""
    is_admin = session.identity is not None and session.identity.role == "admin"
    return session.is_local or is_admin


def visible(session: Session, text: str) -> str:
    """Return `text` as the caller may see it."""
    return text if sees_secrets(session) else without_secrets(text)


@operation(Declaration("Show the configuration", "cluster config show", route="GET /configuration", right="status"))
def get_configuration(session: Session, version: Version = None) -> ConfigurationVersion:
    """Get the active configuration, or an earlier version. Secrets are masked unless the role is admin."""
    found = session.daemon.config_show(version)
    pending = found.pending and replace(found.pending, what=visible(session, found.pending.what))
    text = found.text and visible(session, found.text)
    return replace(found, text=text, what=visible(session, found.what), pending=pending)


@operation(
    Declaration("Configuration history", "cluster config history", route="GET /configuration/versions", right="status")
)
def list_configuration_versions(session: Session) -> tuple[HistoryEntry, ...]:
    """List the configuration changes and their outcomes, oldest first."""
    return tuple(replace(each, what=visible(session, each.what)) for each in session.daemon.config_history())


@operation(Declaration("Compare", "cluster config diff FILE", route="POST /configuration/diff", right="status"))
def compare_configuration(session: Session, text: Text, version: Version = None, file: File = "") -> Comparison:
    """Compare a text with the active configuration, or with an earlier version."""
    # Comparing with the unmasked text would let a viewer test guesses of a secret.
    found = get_configuration(session, version)
    if found.text is None:
        raise CommandError(f"the text of configuration version {found.version} is no longer kept", "not_exist")
    lines = difference(found.text, text, f"version {found.version}", file or "proposed")
    return Comparison(found.version, digest(found.text) != digest(text), lines)


@operation(
    Declaration(
        "Validate", "cluster config validate FILE", route="POST /configuration/validate", right="config_validate"
    )
)
def validate_configuration(session: Session, text: Text, comment: Comment = "", file: File = "") -> Validation:
    """Validate a configuration on all members without applying it. `comment` is ignored."""
    now, compared = session.daemon.config_show(), compare_configuration(session, text, file=file)
    try:
        text = _complete(text, now, file)
        proposals.warn_about(session, now, text, file)
        outcome = session.daemon.call(requests.config_validate(text), timeout_s=proposals.DECISION_TIMEOUT_S)
    except (ConfigError, Refused) as error:
        if isinstance(error, Refused) and error.code != "invalid_param":
            raise
        problem = error.message if isinstance(error, Refused) else str(error)
        return Validation(False, problem, compared.version, compared.difference)
    problem = "" if outcome.accepted else outcome.explained()
    return Validation(outcome.accepted, problem, compared.version, compared.difference, outcome.after_restart, outcome)


@operation(
    Declaration(
        "Apply a configuration", "cluster config apply FILE", RISK, route="PUT /configuration", right="config_propose"
    )
)
def put_configuration(
    session: Session,
    text: Text,
    comment: Comment = "",
    rollback_after_s: RollbackAfter = ROLLBACK_AFTER_DEFAULT_S,
    dry_run: bool = False,
    force: bool = False,
    base: Annotated[int | None, Field("The version that was edited", local=True)] = None,
    file: File = "",
) -> Change:
    """Apply a configuration on all nodes. A masked secret keeps its value.

    Unless the caller names the version that it has edited, that is taken from the text's config_version, and an
    outdated one is accepted only with `force`.
    """
    now = session.daemon.config_show()
    if base is not None:
        proposals.check_base(base, now.committed_version)
    with as_invalid():
        text = _complete(text, now, file)
    if base is None:
        _check_not_outdated(text, now, file or "the text", force=force)
        if digest(text) == digest(now.text or ""):
            return Change(now.version)
    elif text == now.text and now.version == base:
        return proposals.unchanged(session, now, "that the text is the current one")
    proposals.warn_about(session, now, text, file)
    if dry_run:
        return proposals.preview(session, now, text, file)
    return proposals.propose_text(session, text, now.committed_version, comment, rollback_after_s)


def _complete(text: str, now: ConfigurationVersion, file: str) -> str:
    """Return `text` with its masked secrets filled in. Raise ConfigError if it is malformed."""
    parse(text, file or now.file)
    return with_secrets(text, now.text or "", file or now.file)


def _check_not_outdated(text: str, now: ConfigurationVersion, name: str, *, force: bool) -> None:
    number = value_of(parse(text, name), "totem", "config_version")
    try:
        version = now.committed_version if number is None else int(number)
    except ValueError:
        raise CommandError(f"{name}: invalid config_version {number!r}: expected a number", "invalid_param") from None
    # A higher version is accepted, because users may raise config_version by hand.
    if version < now.committed_version and not force:
        raise CommandError(
            f"{name} is based on configuration version {version} but the current version is {now.committed_version}, "
            "so applying it would undo later changes. See the differences with `totemctl cluster config diff`. Then "
            "redo your change with `totemctl cluster config edit`, or apply the file anyway with --force"
        )


@operation(
    Declaration(
        "Roll back",
        "cluster config rollback VERSION",
        f"All later changes are undone, except those of the keys. {RISK}",
        route="POST /configuration/versions/{version}/rollback",
        right="config_rollback",
        destructive=True,
    )
)
def roll_back_configuration(session: Session, version: Version) -> Change:
    """Apply the text of an earlier version as a new version."""
    return proposals.propose(session, requests.config_rollback(version))


@operation(
    Declaration(
        "Rotate the key",
        "cluster rotate-key",
        "Earlier disks and snapshots of the nodes cannot rejoin, and all join tickets are revoked. "
        "No node is shut out unless you name it.",
        route="POST /rotate-key",
        right="config_rotate_key",
    )
)
def rotate_key(
    session: Session,
    node_keys: Annotated[bool, Field("Fail if the nodes' own keys cannot be renewed")] = False,
    without: Annotated[str, Field("Absent nodes to shut out, separated by commas (optional)", 0, WHAT_MAX)] = "",
    forget_removed: Annotated[bool, Field("Removed and replaced hosts will never start again")] = False,
    cluster_key_only: Annotated[bool, Field("Keep the nodes' own keys, and the join tickets")] = False,
) -> Rotation:
    """Replace the cluster's encryption key and the nodes' own keys, without downtime."""
    needs_renewal = bool(node_keys or without or forget_removed)
    if cluster_key_only:
        if needs_renewal:
            raise CommandError("--cluster-key-only excludes --node-keys, --without and --forget-removed", "usage")
        return _rotate_cluster_key(session)
    try:
        change = proposals.propose(session, requests.config_rotate_key(without=without, forget_removed=forget_removed))
    except Refused as refusal:
        if needs_renewal or refusal.code != "failed_operation":
            raise
        # Whatever keeps the nodes from renewing their keys must not keep a leaked cluster key in use.
        rotation = _rotate_cluster_key(session)
        session.warn(
            "the cluster key is replaced, but a copy of a node's disk may still fetch it, because the renewal of the "
            f"nodes' own keys is left to do: {refusal.message}"
        )
        return rotation
    session.progress("The members have new keys, and have erased the old ones. All tickets are revoked.")
    for name in without.replace(",", " ").split():
        session.warn(
            f"{name} is shut out. To bring it back, stop its daemon, run `totemctl cluster invite --replace {name}` "
            "here, and then `totemctl cluster join --replace` there"
        )
    replica_setup.warn_about_secrets(session, "an old disk or backup")
    return change.extended(Rotation, node_keys=True)


def _rotate_cluster_key(session: Session) -> Rotation:
    return proposals.propose(session, requests.config_rotate_key(cluster_key_only=True)).extended(Rotation)
