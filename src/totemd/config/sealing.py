"""The encryption settings of a udp or udpu ring: secauth, crypto_cipher and keyfile."""

from typing import Final

from totemd.config.document import Document
from totemd.config.model import SealSettings

DEFAULT_SUITE: Final = "aes256"
DEFAULT_KEYFILE: Final = "/etc/corosync/authkey"


def read_seal(document: Document) -> SealSettings | None:
    """Return the encryption settings of a udp or udpu ring, or None if it is unencrypted.

    Raise ConfigError if the settings are contradictory or incomplete.
    """
    # A managed cluster (one with a totem.cluster_id) is encrypted unless it sets `crypto_cipher: none`.
    totem = document.table("totem")
    managed = "cluster_id" in totem.values
    secauth = totem.text("secauth")
    suite = totem.text("crypto_cipher")
    if suite == "none" and secauth == "on":
        raise totem.error(
            "crypto_cipher", 'found "none", but secauth is on, which needs a cipher; remove one of the two settings'
        )
    if suite is None and managed and secauth in ("off", "no"):
        text = (
            f'found "{secauth}", but a cluster with a cluster_id is encrypted by default; '
            "remove secauth, or disable encryption with crypto_cipher: none"
        )
        raise totem.error("secauth", text)
    if suite is None and (managed or secauth == "on"):
        suite = DEFAULT_SUITE
    if suite in (None, "none"):
        _check_unencrypted(document)
        return None
    keyfile = totem.text("keyfile") or DEFAULT_KEYFILE
    if not keyfile.startswith("/"):
        raise totem.error("keyfile", f'found "{keyfile}"; the key file needs an absolute path, one that begins with /')
    return SealSettings(suite=str(suite), keyfile=keyfile)


def _check_unencrypted(document: Document) -> None:
    """Reject or warn about security settings that have no effect without a cipher."""
    totem = document.table("totem")
    crypto_hash = totem.text("crypto_hash")
    if crypto_hash not in (None, "none"):
        text = (
            f'totemd cannot authenticate with the hash "{crypto_hash}" alone, without encryption; '
            "write crypto_cipher: aes256, or remove crypto_hash"
        )
        raise totem.error("crypto_hash", text)
    if "keyfile" in totem.values:
        text = "the key file is ignored because the ring is unencrypted; write secauth: on, or remove keyfile"
        document.warn(totem.warning("keyfile", text))
