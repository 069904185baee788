"""Reads the files that the daemon starts from. The imports are late, because only some nodes need them."""

from contextlib import suppress
from pathlib import Path

from totemd.config import Configuration
from totemd.config.document import Document
from totemd.errors import AddressAway, ConfigError
from totemd.host.configuration import read_configuration, read_text
from totemd.host.paths import path_exists
from totemd.host.state import DEFAULT_STATE_DIR
lazy from totemd.daemon.managed.configuration_files import committed_change
lazy from totemd.daemon.managed.own_address import own_node
lazy from totemd.daemon.managed.provisional_files import load_provisional
lazy from totemd.daemon.net.encryption import read_keys
lazy from totemd.daemon.net.knet import with_key
lazy from totemd.managed.change import Change
lazy from totemd.managed.editing.provisional import with_addresses


def state_dir_of(path: str, option: Path | str | None) -> Path:
    """Return the daemon's state directory, from the first of these sources that is set.

    1. `option`, the value of --state-dir.
    2. system.state_dir in the corosync.conf at `path`, even if that file is not valid for this host.
    3. The built-in default.
    """
    if option is None:
        with suppress(OSError, ConfigError):
            option = Document(read_text(Path(path)), path).table("system").text("state_dir")
    return Path(option or DEFAULT_STATE_DIR)


def last_committed(state_dir: Path) -> Change | None:
    """Read the last committed version of the replicated corosync.conf from `state_dir`; None if there is none."""
    # Check for the directory first, so that unmanaged nodes do not import the modules that parse it.
    if not path_exists(state_dir / "changes"):
        return None
    return committed_change(state_dir)


def read_committed(
    path: str,
    text: str,
    state_dir: Path,
    node: str | None = None,
    keyfile: str | None = None,
    *,
    address_needed: bool = True,
) -> Configuration:
    """Parse `text`, the corosync.conf that the cluster has agreed on, into this host's configuration.

    Raise ConfigError or MachineError if the configuration is unusable. With `address_needed`, raise AddressAway if no
    interface has this node's address.
    """
    # Node addresses can be changed locally while there is no quorum. Such changes override the agreed text.
    text = with_provisional(text, state_dir)
    node = own_node(text, state_dir, node)
    try:
        return read_configuration(path, node, keyfile=keyfile, text=text)
    except AddressAway as error:
        if address_needed:
            raise
        return read_configuration(path, node, (error.address,), keyfile, text)


def with_provisional(text: str, state_dir: Path) -> str:
    """Return the configuration `text` with the addresses that were changed on this host without quorum."""
    return with_addresses(text, load_provisional(state_dir))


def check_key(configuration: Configuration) -> list[str]:
    """Return warnings about the ring's key file. Raise ConfigError or MachineError if it is unusable."""
    if configuration.transport.knet is not None:
        with_key(configuration)
    if configuration.seal is None:
        return []
    _, warning = read_keys(Path(configuration.seal.keyfile))
    return [] if warning is None else [warning]


def protection(configuration: Configuration) -> str:
    """Describe how the ring's packets are encrypted or authenticated."""
    knet = configuration.transport.knet
    if configuration.seal is not None:
        return f"encrypted by {configuration.seal.suite}"
    if knet is None or knet.hash == "none":
        return "open"
    return f"authenticated by {knet.hash}" if knet.cipher == "none" else f"encrypted by {knet.cipher}/{knet.hash}"
