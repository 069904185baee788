"""Brings a certificate authority that an earlier release has stored into today's form, as it is read."""

from cryptography import x509

from totemd.host.web.authority import Authority


def add_published(authority: Authority, published: bytes) -> None:
    """Add the certificate that release 0.3.0 may have published, as PEM, without adding it to the key file."""
    try:
        certificate = x509.load_pem_x509_certificate(published)
    except ValueError:
        return
    first = authority.first
    if authority.latest() is first and certificate != first and certificate.public_key() == first.public_key():
        authority.add(certificate)
