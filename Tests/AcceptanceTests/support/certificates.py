"""Creates test certificates with the `openssl` command."""

import subprocess

import pytest

needs_openssl = pytest.mark.tools("openssl")


def openssl(*arguments, **options):
    return subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True, **options).stdout


def authority(directory, name, days=30):
    """Creates a CA, and returns the paths of its key and certificate."""
    key, certificate = directory / f"{name}.key", directory / f"{name}.pem"
    openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key,
            "-out", certificate, "-days", days, "-subj", f"/CN={name}")
    return key, certificate


def leaf(directory, name, signer, days=30, subject="localhost"):
    """Creates a key and a certificate signed by `signer`. A negative `days` creates an expired certificate."""
    key, request, certificate = (directory / f"{name}.{end}" for end in ("key", "csr", "pem"))
    names = directory / f"{name}.ext"
    names.write_text("subjectAltName=DNS:localhost,IP:127.0.0.1\n")
    openssl("req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key, "-out", request,
            "-subj", f"/CN={subject}")
    openssl("x509", "-req", "-in", request, "-CA", signer[1], "-CAkey", signer[0], "-CAcreateserial",
            "-out", certificate, "-days", days, "-extfile", names)
    return key, certificate
