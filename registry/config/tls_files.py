"""The certificates in an agent's TLS files, and when they are valid."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from lictor.runtime.interfaces import Disk

from .security import TLSConfig

EXPIRY_WARNING: Final = 30 * 86_400
"""Seconds before a certificate expires from which it is reported."""

RENEWAL_WARNING: Final = 1 / 6
"""The same for one that the cluster issued, as a share of its lifetime. It is renewed with at least
a third left.
"""

_END_OF_CERTIFICATE: Final = b"-----END CERTIFICATE-----"


class TLSFiles(NamedTuple):
    """The certificates of one interface as PEM, each with its path; empty if unreadable."""

    cert_path: str
    chain: bytes
    ca_path: str
    """Its ``ca_file``, or else its ``ca_path``."""
    authorities: bytes
    substituted: tuple[str, ...] = ()
    """Those of the two paths whose content the cluster has replaced by what it issued."""


def tls_paths(config: TLSConfig) -> list[str]:
    """The certificate, key and CA files and directories of all interfaces."""
    interfaces = (config.internal_rpc, config.https, config.grpc)
    names = ((each.ca_file or each.ca_path, each.cert_file, each.key_file) for each in interfaces)
    return sorted({name for each in names for name in each if name})


def ca_names(directory: Path, disk: Disk) -> list[str]:
    """The files of a ``ca_path``, without the ``..data`` directories of a Kubernetes volume."""
    return [name for name in disk.names(directory) if not name.startswith("..")]


def read_tls_files(config: TLSConfig, disk: Disk) -> tuple[TLSFiles, ...]:
    """What the files of each interface hold now."""

    def read(name: str, *, is_directory: bool = False) -> bytes:
        path = Path(name)
        with suppress(OSError):  # loading them fails with the reason
            if name:
                files = [path / each for each in ca_names(path, disk)] if is_directory else [path]
                return b"\n".join(map(disk.read, files))
        return b""

    return tuple(
        TLSFiles(
            each.cert_file,
            read(each.cert_file),
            each.ca_file or each.ca_path,
            read(each.ca_file or each.ca_path, is_directory=not each.ca_file),
        )
        for each in (config.internal_rpc, config.https, config.grpc)
    )


def periods(interfaces: tuple[TLSFiles, ...]) -> dict[str, tuple[int, int]]:
    """By path, from and until when its certificates are valid; zeros if they cannot be read."""
    found: dict[str, tuple[int, int]] = {}
    for files in interfaces:
        for path, period in _periods(files):
            found[path] = min(period, found.get(path, period), key=lambda each: each[1])
    return found


@lru_cache(maxsize=8)
def is_issued(chain: bytes) -> bool:
    """Whether the cluster has issued the first certificate of ``chain`` to a host."""
    if not chain:
        return False
    from cryptography import exceptions, x509  # saves 7 MB without TLS

    from lictor.registry.hosts import agent_ca

    try:
        return agent_ca.inspect(chain.decode("ascii", "ignore")).identity is not None
    except (
        ValueError,
        exceptions.UnsupportedAlgorithm,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ):
        return False  # OpenSSL loads more than this parser, but none of those is ours


@lru_cache(maxsize=8)
def dns_names(chain: bytes) -> frozenset[str]:
    """The DNS names of the first certificate of ``chain``, in lower case."""
    if not chain:
        return frozenset()
    from cryptography import x509  # saves 7 MB without TLS

    try:
        extensions = x509.load_pem_x509_certificates(chain)[0].extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (
        ValueError,
        x509.InvalidVersion,
        x509.ExtensionNotFound,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ):
        return frozenset()  # OpenSSL loads more than this parser
    return frozenset(name.lower() for name in names.get_values_for_type(x509.DNSName))


def _periods(files: TLSFiles) -> Iterator[tuple[str, tuple[int, int]]]:
    if is_issued(files.chain):  # the rest of its chain leads to former roots, which may expire
        yield (
            files.cert_path,
            chain_period(b"".join(files.chain.partition(_END_OF_CERTIFICATE)[:2])),
        )
    elif files.cert_path:
        yield files.cert_path, chain_period(files.chain)
    if files.ca_path:
        yield files.ca_path, (0, _trusted_until(files.authorities, files.chain))


@lru_cache(maxsize=8)
def chain_period(pem: bytes) -> tuple[int, int]:
    """From and until when all certificates of ``pem`` are valid; zeros if it is unreadable."""
    from lictor.connect.ca.certificates import chain_validity  # saves 7 MB without TLS

    try:
        period = chain_validity(pem)
    except ValueError:
        return 0, 0
    return period.not_before, period.not_after


@lru_cache(maxsize=8)
def _trusted_until(authorities: bytes, chain: bytes) -> int:
    """When the CA that signed ``chain`` expires; if that is none of them, when the last does.

    A bundle keeps an old CA beside its successor, so the earliest expiry is no fault.
    """
    from cryptography import x509  # saves 7 MB without TLS

    try:
        trusted = x509.load_pem_x509_certificates(authorities)
    except ValueError:
        return 0
    issuers = set()
    with suppress(ValueError):  # there may be no cert_file
        issuers = {each.issuer for each in x509.load_pem_x509_certificates(chain)}
    needed = [each for each in trusted if each.subject in issuers] or trusted
    return int(max(each.not_valid_after_utc for each in needed).timestamp())
