"""Certificates as a public authority issues them, made by openssl, and what openssl sees on a port."""

import subprocess

KEYS = {"rsa": ("rsa:2048",), "ec": ("ec", "-pkeyopt", "ec_paramgen_curve:P-384")}


def openssl(*words, text=b""):
    return subprocess.run(["openssl", *map(str, words)], input=text, capture_output=True, check=True, timeout=60).stdout


def issue(directory, name, issuer=None, *, kind="ec", host=None):
    """Write NAME.key and NAME.crt, and return their contents. Without `host`, make an authority."""
    key, certificate = directory / f"{name}.key", directory / f"{name}.crt"
    words = ["req", "-x509", "-nodes", "-subj", f"/CN={name}", "-keyout", key, "-out", certificate, "-newkey"]
    words += [*KEYS[kind], "-addext", f"basicConstraints=critical,CA:{'FALSE' if host else 'TRUE'}"]
    words += ["-addext", f"subjectAltName=DNS:{host}"] if host else []
    words += ["-CA", directory / f"{issuer}.crt", "-CAkey", directory / f"{issuer}.key"] if issuer else []
    openssl(*words)
    return key.read_bytes(), certificate.read_bytes()


def fingerprint(pem):
    return openssl("x509", "-noout", "-fingerprint", "-sha256", text=pem).decode().partition("=")[2].strip()


def served(address, port):
    """Return the certificate that a server presents."""
    return openssl("x509", text=openssl("s_client", "-connect", f"{address}:{port}"))


def certbot(directory, number, key, chain):
    """Store a certificate as certbot does, and return the directory with its links."""
    archive, live = directory / "archive/hake.example.org", directory / "live/hake.example.org"
    for each in (archive, live):
        each.mkdir(parents=True, exist_ok=True, mode=0o700)
    for name, data in (("privkey", key), ("fullchain", chain)):
        (archive / f"{name}{number}.pem").write_bytes(data)
        (archive / f"{name}{number}.pem").chmod(0o600)
        (live / f"{name}.pem").unlink(missing_ok=True)
        (live / f"{name}.pem").symlink_to(f"../../archive/hake.example.org/{name}{number}.pem")
    return live
