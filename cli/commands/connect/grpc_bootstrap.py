"""``lictor connect grpc-bootstrap``: the xDS bootstrap of a proxyless gRPC client."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path
from time import monotonic, sleep  # noqa: TID251 - a blocking command without a Runtime
from typing import Any, Final

from lictor.cli.api.grpc_address import GRPCAddress, grpc_address, grpc_flags
from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Command
from lictor.cli.console.flags import BOOL, TEXT, Flag
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.connect.proxycfg.agent_responses import CARoots, LeafCert
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.xds.client import CERTIFICATE_PROVIDER, IDENTITY_KEY, PROXYLESS_KEY, TOKEN_KEY
from lictor.connect.xds.resources.base import BadSetting
from lictor.process.errors import Failure, error_prefix
from lictor.process.files import saving
from lictor.process.output_file import regular_target, require_replaceable
from lictor.process.terminal import echo, echo_data
from lictor.runtime.credentials import RejectionBackoff
from lictor.runtime.os_text import open_error

LEAF_FILE: Final = "leaf.pem"
"""The key and its certificates in one file, so that they are replaced together."""
ROOTS_FILE: Final = "roots.pem"
SOCKET_FILE: Final = "xds.sock"
MAX_SOCKET_PATH: Final = 103
POLL_INTERVAL: Final = 2.0
FORBIDDEN: Final = 403


def _run(agent: HTTPClient, **values: Any) -> None:
    """Prints the bootstrap with which a gRPC client can dial xds:///SERVICE.

    The client then balances and fails over by itself, in plaintext, among the
    service's healthy instances. The bootstrap contains the ACL token.

    $ lictor connect grpc-bootstrap -out xds.json
    $ GRPC_XDS_BOOTSTRAP=xds.json ./client xds:///api

    With -service and -cert-dir the client is a member of the mesh: it calls
    sidecars with mutual TLS, under their intentions. -watch renews its certificate,
    and gives running clients a token that replaces the one in -token-file.

    $ lictor connect grpc-bootstrap -service web -cert-dir certs -out xds.json -watch
    """
    service = values["service"]
    directory = Path(values["cert_dir"]).absolute() if values["cert_dir"] else None
    if directory and not service:
        raise Failure("==> -cert-dir requires -service")
    if values["watch"] and not (directory and values["out"]):
        raise Failure("==> -watch requires -cert-dir and -out")
    try:
        grpc = grpc_address(agent, values)
        if len(grpc.ca_files) > 1:
            raise BadSetting("gRPC clients need the CAs in one file: use -grpc-ca-file")
    except BadSetting as error:
        raise Failure(f"==> Error preparing the bootstrap: {error}") from error
    if directory:
        with error_prefix("==> Error fetching the certificates"):
            _save_certificates(agent, service, directory)
    if not (directory and values["watch"]):
        _write_bootstrap(agent, values, grpc, directory)
    elif _can_forward(agent, path := directory / SOCKET_FILE):
        from lictor.connect.sidecar.xds_forwarder import Forwarder  # gRPC is optional

        with closing(Forwarder(agent, grpc.target, grpc.ca_files, path)) as forwarder:
            local = GRPCAddress(Address(host="", port=0, path=str(path)), ())
            _watch(agent, values, local, directory, forwarder.end_outdated_streams)
    else:
        _watch(agent, values, grpc, directory, lambda: None)


def _can_forward(agent: HTTPClient, path: Path) -> bool:
    """Whether there is a token file to follow, and a way to."""
    if not Path(agent.settings.token_file).is_file():
        return False
    if find_spec("grpc") is None:
        reason = "Lictor is installed without the extra `envoy`"
    elif len(bytes(path)) > MAX_SOCKET_PATH:
        reason = "the path of -cert-dir is too long for a Unix socket"
    else:
        return True
    echo(f"==> Restart the clients when the token file changes, since {reason}", err=True)
    return False


def _watch(
    agent: HTTPClient,
    values: dict[str, Any],
    grpc: GRPCAddress,
    directory: Path,
    follow_token: Callable[[], None],
) -> None:
    backoff = RejectionBackoff(POLL_INTERVAL)
    while True:
        _write_bootstrap(agent, values, grpc, directory)
        sleep(POLL_INTERVAL)
        follow_token()
        if backoff.delay(token := agent.credentials.token(), now=monotonic()):
            continue
        try:
            _save_certificates(agent, values["service"], directory)
        except AgentError as error:
            if isinstance(error, Refused) and error.status == FORBIDDEN:
                backoff.rejected(token, now=monotonic())
            echo(f"Error renewing the certificates, retrying: {error}", err=True)
        else:
            backoff.accepted()


def _write_bootstrap(
    agent: HTTPClient, values: dict[str, Any], grpc: GRPCAddress, directory: Path | None
) -> None:
    text = json.dumps(_bootstrap(agent, values, grpc, directory), indent=2) + "\n"
    if values["out"]:
        target = regular_target(values["out"])
        require_replaceable(values["out"], "gRPC bootstrap", _is_bootstrap)
        _save(target, text)
    else:
        echo_data(text)


def _is_bootstrap(start: bytes) -> bool:
    return b'"xds_servers"' in start


def _bootstrap(
    agent: HTTPClient, values: dict[str, Any], grpc: GRPCAddress, directory: Path | None
) -> dict[str, Any]:
    settings = agent.settings
    credentials: dict[str, Any] = {"type": "insecure"}
    if grpc.ca_files:
        files = {
            "ca_certificate_file": str(grpc.ca_files[0]),
            "certificate_file": settings.client_cert,
            "private_key_file": settings.client_key,
        }
        paths = {name: str(Path(path).absolute()) for name, path in files.items() if path}
        credentials = {"type": "tls", "config": paths | {"refresh_interval": "5s"}}
    metadata = {
        PROXYLESS_KEY: "true",
        IDENTITY_KEY: values["service"] if directory else "",
        TOKEN_KEY: agent.credentials.token(),
    }
    server = {
        "server_uri": grpc.target,
        "channel_creds": [credentials],
        "server_features": ["xds_v3"],
    }
    document: dict[str, Any] = {
        "xds_servers": [server],
        "node": {
            "id": values["id"] or f"{values['service'] or 'client'}-grpc",
            "cluster": values["service"],
            "metadata": {name: value for name, value in metadata.items() if value},
        },
    }
    if directory:
        watched = {
            "certificate_file": str(directory / LEAF_FILE),
            "private_key_file": str(directory / LEAF_FILE),
            "ca_certificate_file": str(directory / ROOTS_FILE),
            "refresh_interval": "5s",
        }
        provider = {"plugin_name": "file_watcher", "config": watched}
        document["certificate_providers"] = {CERTIFICATE_PROVIDER: provider}
    return document


def _save_certificates(agent: HTTPClient, service: str, directory: Path) -> None:
    """Write the roots and the leaf of ``service``. Raises AgentError and Failure."""
    leaf = agent.get(f"/v1/agent/connect/ca/leaf/{service}").decode(LeafCert)
    roots = agent.get("/v1/agent/connect/ca/roots").decode(CARoots).roots or ()
    _save(directory / ROOTS_FILE, "".join(f"{each.root_cert.strip()}\n" for each in roots))
    _save(directory / LEAF_FILE, f"{leaf.cert_pem.strip()}\n{leaf.private_key_pem.strip()}\n")


def _save(path: Path, text: str) -> None:
    """Replace ``path`` if it differs; only its owner can read it. Raises Failure."""
    try:
        if path.is_file() and path.read_bytes() == text.encode():
            return
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with saving(path) as file:
            file.write(text.encode())
    except OSError as error:
        raise Failure(f"==> Error writing: {open_error(error, str(path))}") from error


grpc_bootstrap: Final = Command(
    "grpc-bootstrap",
    summary="Print the xDS bootstrap of a proxyless gRPC client",
    http=Http.CLIENT,
    callback=_run,
    params=[
        Flag("-service", TEXT, "The client's own service name.", default=""),
        Flag("-id", TEXT, "The client's ID in proxy-status; by default SERVICE-grpc.", default=""),
        Flag(
            "-cert-dir",
            TEXT,
            "Write the certificates of -service here, and use mutual TLS.",
            default="",
        ),
        Flag("-out", TEXT, "Write the bootstrap to this file, readable only by you.", default=""),
        Flag("-watch", BOOL, "Keep running, and renew the certificates."),
        *grpc_flags(),
    ],
)
