"""Clients of the optional ``kubernetes`` library, from a kubeconfig or a pod's service account.

The library runs credential plugins. The files are read here, because it reads a token file once and
untrimmed, quotes secrets in its errors, and verifies more strictly than kubectl since Python 3.13.
"""

from __future__ import annotations

import os
import ssl
from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NamedTuple

import yaml

from .credentials import FollowedFiles, read_secret
from .tls_context import add_trust_anchors, load_identity, new_context

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")


class BadKubeconfig(ValueError):
    """The configuration cannot be used. The message has no secret."""


@dataclass(frozen=True, repr=False)
class Connection:
    """A client with one set of credentials."""

    client: Any
    """The library's ``ApiClient``."""
    host: str
    digest: bytes
    """Of what the files hold."""
    has_plugin: bool
    """Whether the credentials can change although the files do not."""


class _Section(NamedTuple):
    fields: dict[str, Any]
    folder: Path
    """What its paths are relative to."""


class Kubeconfig(FollowedFiles[Connection]):
    """Follows ``path``, ``$KUBECONFIG``, ``~/.kube/config`` or the pod's account, in that order.

    It keeps the context of its start, so ``kubectl config use-context`` does not redirect it.

    Raises:
        ImportError: the library is missing.
        BadKubeconfig: there is no usable configuration.
    """

    def __init__(self, path: str, *, on_error: Callable[[Exception], None] | None = None) -> None:
        # as modules of any type: only some releases have annotations, and those are partial
        self.library: Any = import_module("kubernetes.client")
        self._loaders: Any = import_module("kubernetes.config.kube_config")
        default = Path("~/.kube/config").expanduser()
        named = path or os.environ.get("KUBECONFIG") or (str(default) if default.exists() else "")
        self._what = f"the kubeconfig {named}" if named else "a pod's service account"
        self._configs = [Path(it).expanduser().absolute() for it in named.split(os.pathsep) if it]
        self._named_files: list[Path] = []
        self._context = self._host = ""
        super().__init__(lambda: self._configs + self._named_files, self._read, on_error=on_error)

    def _read(self) -> Connection:
        try:
            context, cluster, user = self._select() if self._configs else _service_account()
            connection = self._connect(cluster, user)
        except (BadKubeconfig, OSError) as error:
            raise BadKubeconfig(f"cannot load {self._what}: {error}") from None
        except Exception as error:  # noqa: BLE001 - of any type, and it may quote the file
            reason = f"it is malformed ({type(error).__name__})"
            raise BadKubeconfig(f"cannot load {self._what}: {reason}") from None
        self._context, self._host = context, connection.host
        return connection

    def _select(self) -> tuple[str, _Section, _Section]:
        """The context's name, its cluster and its user."""
        sections: dict[tuple[str, str], _Section] = {}
        current = ""
        for path in [each for each in self._configs if each.exists()] or self._configs:
            document = yaml.safe_load(path.read_bytes()) or {}
            current = document.get("current-context") or current
            for kind in ("context", "cluster", "user"):
                for entry in document.get(f"{kind}s") or ():
                    section = _Section(dict(entry.get(kind) or {}), path.parent)
                    sections.setdefault((kind, entry["name"]), section)
        name = self._context if ("context", self._context) in sections else current
        if ("context", name) not in sections:
            raise BadKubeconfig("it has no current context")
        context = sections["context", name].fields
        cluster = sections.get(("cluster", context.get("cluster", "")))
        if cluster is None or not cluster.fields.get("server"):
            raise BadKubeconfig("it names no server")
        if self._context not in {"", name} and cluster.fields["server"].rstrip("/") != self._host:
            raise BadKubeconfig(f"it no longer has the context {self._context}")
        user = sections.get(("user", context.get("user", "")), _Section({}, cluster.folder))
        return name, cluster, user

    def _connect(self, cluster: _Section, user: _Section) -> Connection:
        files: list[Path] = []
        authority = _pem(cluster, "certificate-authority", files)
        identity = _pem(user, "client-certificate", files), _pem(user, "client-key", files)
        login = {key: value for key, value in user.fields.items() if not key.startswith("client-")}
        login |= {"token": _token(user, files)}
        login.pop("tokenFile", None)
        digest = sha256(repr((cluster.fields, login, authority, identity)).encode()).digest()
        server = {key: it for key, it in cluster.fields.items() if key != "certificate-authority"}
        document = {
            "current-context": "only",
            "contexts": [{"name": "only", "context": {"cluster": "only", "user": "only"}}],
            "clusters": [{"name": "only", "cluster": server}],
            "users": [{"name": "only", "user": login}],
        }
        settings = self.library.Configuration()
        loader = self._loaders.KubeConfigLoader(document, config_base_path=str(user.folder))
        loader.load_and_set(settings)
        if settings.cert_file:  # from a plugin
            identity = Path(settings.cert_file).read_bytes(), Path(settings.key_file).read_bytes()
        settings.retries = 0
        client = self.library.ApiClient(settings)
        if settings.host.startswith("https"):
            tls = _tls_context(authority, *identity, verify=settings.verify_ssl)
            client.rest_client.pool_manager.connection_pool_kw.update(
                ssl_context=tls, ca_certs=None, cert_file=None, key_file=None
            )
        self._named_files = files
        return Connection(client, settings.host, digest, bool({"exec", "auth-provider"} & {*login}))


def _service_account() -> tuple[str, _Section, _Section]:
    host, port = (os.environ.get(f"KUBERNETES_SERVICE_{part}") for part in ("HOST", "PORT"))
    if not (host and port):
        raise BadKubeconfig("this is no pod, and no kubeconfig was found")
    server = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    cluster = _Section({"server": server, "certificate-authority": "ca.crt"}, SERVICE_ACCOUNT)
    return "", cluster, _Section({"tokenFile": "token"}, SERVICE_ACCOUNT)


def _pem(section: _Section, key: str, files: list[Path]) -> bytes:
    """The inline value of ``key``, or the content of its file, which is added to ``files``."""
    if inline := section.fields.get(f"{key}-data"):
        return b64decode(inline)
    if not section.fields.get(key):
        return b""
    path: Path = section.folder / section.fields[key]
    files.append(path)
    try:
        content = path.read_bytes()
    except OSError as error:  # without the path, which may be a key in the wrong field
        raise BadKubeconfig(f"its {key} cannot be read: {error.strerror}") from None
    if not content:
        raise BadKubeconfig(f"{path} is empty")
    return content


def _token(user: _Section, files: list[Path]) -> str:
    """The bearer token, if any. A file wins over an inline one, and is added to ``files``."""
    token = str(user.fields.get("token") or "").strip()
    if name := user.fields.get("tokenFile"):
        files.append(path := user.folder / name)
        try:
            token = read_secret(path) or token
        except OSError as error:
            if not token:
                raise BadKubeconfig(f"its token file cannot be read: {error.strerror}") from None
        except ValueError as error:
            raise BadKubeconfig(f"{path}: {error}") from None
        if not token:
            raise BadKubeconfig(f"{path} is empty")
    if not (token.isascii() and token.isprintable()):
        raise BadKubeconfig("its token has characters that a header cannot carry")
    return token


def _tls_context(authority: bytes, chain: bytes, key: bytes, *, verify: bool) -> ssl.SSLContext:
    context = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=verify)
    # urllib3 then matches the name itself. Version 1 gives OpenSSL none for an IP address.
    context.check_hostname = False
    if authority:
        add_trust_anchors(context, authority)
    elif verify:
        context.load_default_certs()
    if chain:
        load_identity(context, chain.decode(), (key or chain).decode())
    return context
