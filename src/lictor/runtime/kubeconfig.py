"""Clients of the optional ``kubernetes`` library, from a kubeconfig or a pod's service account.

``kubernetes.config`` loads the configuration. This module loads it again when a file changes, keeps
the kubeconfig's secrets out of errors, and verifies TLS as kubectl does.
"""

from __future__ import annotations

import logging
import os
import re
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import yaml

from .credentials import FollowedFiles, read_secret
from .tls_context import add_trust_anchors, load_identity, new_context

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_QUOTATION: Final = re.compile(r"((?<=File does not exist): | in (?=/)).*", re.DOTALL)
"""The end of an error of the library: a whole entry, or a path that may be a misplaced key."""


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


def without_secrets(error: object) -> str:
    """The text of an error of the library, without what it quotes from the kubeconfig."""
    return _QUOTATION.sub("", str(error))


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
        self._loaders: Any = import_module("kubernetes.config")
        logging.getLogger().addFilter(_hide_secrets)
        default = Path("~/.kube/config").expanduser()
        named = path or os.environ.get("KUBECONFIG") or (str(default) if default.exists() else "")
        self._what = f"the kubeconfig {named}" if named else "a kubeconfig or a pod's account"
        self._configs = [Path(it).expanduser().absolute() for it in named.split(os.pathsep) if it]
        self._named_files: list[Path] = []
        self._context = self._host = ""
        super().__init__(lambda: self._configs + self._named_files, self._read, on_error=on_error)

    def _read(self) -> Connection:
        try:
            return self._connect()
        except BadKubeconfig as error:
            reason = str(error)
        except self._loaders.ConfigException as error:
            reason = without_secrets(error)
        except OSError as error:  # without the path, which may be a secret in the wrong field
            reason = f"it, or a file that it names, is unusable: {error.strerror or error}"
        except UnicodeDecodeError:
            reason = "it, or a file that it names, is not valid UTF-8; save the file as UTF-8"
        except Exception as error:  # noqa: BLE001 - of any type, and it may quote the file
            reason = f"it is malformed ({type(error).__name__})"
        raise BadKubeconfig(f"cannot load {self._what}: {reason}")

    def _connect(self) -> Connection:
        settings = self.library.Configuration()
        settings.retries = 0
        if self._configs:
            context, user = self._load_context(settings)
        else:
            self._loaders.load_incluster_config(settings, try_refresh_token=False)
            context, user = "", {"tokenFile": SERVICE_ACCOUNT / "token"}
        if token := _token(user):  # the library would send the file's line end too
            settings.api_key = dict.fromkeys(settings.api_key, f"Bearer {token}")
            settings.refresh_api_key_hook = None
        files = [settings.ssl_ca_cert, settings.cert_file, settings.key_file]
        pems = [_pem(file) for file in files]
        client = self.library.ApiClient(settings)
        if settings.host.startswith("https"):
            tls = _tls_context(*pems, verify=settings.verify_ssl)
            client.rest_client.pool_manager.connection_pool_kw.update(
                ssl_context=tls, ca_certs=None, cert_file=None, key_file=None
            )
        self._named_files = [Path(file) for file in (*files, user.get("tokenFile")) if file]
        self._context, self._host = context, settings.host
        route = settings.host, settings.proxy, settings.tls_server_name
        digest = sha256(repr((route, user, token, pems)).encode()).digest()
        return Connection(client, settings.host, digest, "exec" in user or "auth-provider" in user)

    def _load_context(self, settings: Any) -> tuple[str, dict[str, Any]]:
        """Fill ``settings``; return the context's name and the fields of its user."""
        files = list(filter(Path.is_file, self._configs))
        if not files:
            raise BadKubeconfig("it does not exist, or is not a regular file")
        paths = os.pathsep.join(map(str, files))
        contexts, current = self._loaders.list_kube_config_contexts(paths)
        context = next((each for each in contexts if each["name"] == self._context), current)
        self._loaders.load_kube_config(paths, context["name"], settings, persist_config=False)
        if self._context not in {"", context["name"]} and settings.host != self._host:
            raise BadKubeconfig(f"it no longer has the context {self._context}")
        return context["name"], _user(files, context["context"].get("user"))


def _user(configs: list[Path], name: str | None) -> dict[str, Any]:
    """The fields of the user ``name``. The library does not tell which token file it has read."""
    for path in configs:
        for entry in yaml.safe_load(path.read_bytes()).get("users") or ():
            if entry["name"] == name:
                user: dict[str, Any] = entry["user"]
                if user.get("tokenFile"):
                    user["tokenFile"] = path.parent / user["tokenFile"]
                return user
    return {}


def _token(user: dict[str, Any]) -> str:
    """The bearer token, if any. A file wins over an inline one, as for kubectl."""
    token = str(user.get("token") or "").strip()
    if path := user.get("tokenFile"):
        try:
            token = read_secret(path) or token
        except OSError:
            if not token:
                raise
        except ValueError as error:
            raise BadKubeconfig(f"{path}: {error}") from None
        if not token:
            raise BadKubeconfig(f"{path} is empty")
    if not (token.isascii() and token.isprintable()):
        raise BadKubeconfig("its token has characters that a header cannot carry")
    return token


def _pem(file: str | None) -> bytes:
    content = Path(file).read_bytes() if file else b""
    if file and not content:  # an empty CA would stand for the system's
        raise BadKubeconfig(f"{file} is empty")
    return content


def _tls_context(authority: bytes, chain: bytes, key: bytes, *, verify: bool) -> ssl.SSLContext:
    """A context without Python's strict checks, which older clusters' CAs fail."""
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


def _hide_secrets(record: logging.LogRecord) -> bool:
    """A filter for the root logger, where the library reports a plugin's malformed entry."""
    if record.module == "kube_config":
        record.msg = without_secrets(record.msg)
    return True
