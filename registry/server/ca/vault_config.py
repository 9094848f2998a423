"""Parses the settings of the CA provider ``vault``. Keys match as in :mod:`.config`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, override
from urllib.parse import urlsplit

import msgspec

from lictor.registry.errors import Refused

from .config import NAMES, plain

SERVICE_ACCOUNT_TOKEN: Final = "/var/run/secrets/kubernetes.io/serviceaccount/token"  # noqa: S105

_USER_METHODS: Final = ("ldap", "okta", "radius", "userpass")
"""The auth methods whose login path ends in the user's name."""

_FILE_PARAMS: Final[dict[str, dict[str, str]]] = {
    "approle": {"role_id_file_path": "role_id", "secret_id_file_path": "secret_id"},
    "cert": {},
    "github": {},
    "jwt": {"path": "jwt"},
    "kubernetes": {"token_path": "jwt"},
    "token": {},
    **{name: {} for name in _USER_METHODS},
}
"""The supported auth methods. Each has the parameters that name a file, and what the file holds."""

_PATH: Final = re.compile(r"[\w@+=:-][\w.@+=:-]*(/[\w@+=:-][\w.@+=:-]*)*", re.ASCII)
_HEADER_VALUE: Final = re.compile(r"[!-~]*")


class Login(msgspec.Struct, frozen=True):
    """A request that exchanges credentials for a token."""

    path: str
    params: dict[str, Any]
    files: dict[str, str]
    """The parameters that are read from a file at each login, and the paths."""
    kind: str

    @override
    def __repr__(self) -> str:
        return f"Login({self.path!r})"


class Mount(msgspec.Struct, frozen=True):
    """A PKI secrets engine."""

    path: str
    namespace: str


class VaultConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Where Vault is, how to authenticate, and which two PKI engines to use."""

    address: str
    token: str
    token_file: str
    login: Login | None
    namespace: str
    root: Mount
    intermediate: Mount
    ca_file: str
    ca_path: str
    cert_file: str
    key_file: str
    server_name: str
    skip_verify: bool

    @override
    def __repr__(self) -> str:
        return "VaultConfig(...)"


def read_vault(config: Mapping[str, Any] | None) -> VaultConfig:
    """Parse ``config``.

    Raises:
        Refused: a setting is missing, invalid or unsupported. The message has no secret.
    """
    try:
        return _read({plain(key): value for key, value in (config or {}).items()})
    except ValueError as error:
        raise Refused(f"invalid CA configuration: {error}") from error


def own_token_file(vault: VaultConfig, server_config: Mapping[str, Any]) -> str:
    """The file that replaces the token of ``vault``, by the server's ``ca_config``; or empty."""
    try:
        of_server = read_vault(server_config)
    except Refused:  # the server's files are for another provider
        return ""
    return (
        of_server.token_file if vault.login is None and of_server.address == vault.address else ""
    )


def unknown_keys(config: Mapping[str, Any] | None) -> list[str]:
    """The keys of ``config`` that have no effect with Vault."""
    known = {plain(name) for name in NAMES} - {"privatekey", "rootcert"}
    return sorted(key for key in config or {} if plain(key) not in known)


def _read(given: Mapping[str, Any]) -> VaultConfig:
    token, method = _text(given, "Token"), _block(given, "AuthMethod")
    token_file = _text(given, "TokenFile")
    ways = [name for name in ("Token", "TokenFile") if _text(given, name)]
    ways += ["AuthMethod"] if method else []
    if not ways:
        raise ValueError("Vault needs a Token or an AuthMethod, or a TokenFile")
    if len(ways) > 1:
        raise ValueError(f"it has both {ways[0]} and {ways[1]}; remove one")
    login = _login(method) if method else None
    if login is not None and not login.path:
        token, login = _text(login.params, "token"), None
        if not token:
            raise ValueError('the auth method "token" needs the parameter token')
    namespace = _text(given, "Namespace")
    root, intermediate = (
        Mount(_path(given, f"{name}PKIPath"), _text(given, f"{name}PKINamespace") or namespace)
        for name in ("Root", "Intermediate")
    )
    if root == intermediate:
        raise ValueError("RootPKIPath and IntermediatePKIPath must differ")
    if not _HEADER_VALUE.fullmatch(token + namespace + root.namespace + intermediate.namespace):
        raise ValueError("the Vault token or a namespace has a blank or a control character")
    if bool(_text(given, "CertFile")) != bool(_text(given, "KeyFile")):
        raise ValueError("CertFile and KeyFile must be provided together")
    skip_verify = str(given.get("tlsskipverify") or False).lower()
    if skip_verify not in ("true", "1", "false", "0"):
        raise ValueError("'TLSSkipVerify' must be a boolean")
    return VaultConfig(
        address=_address(_text(given, "Address")),
        token=token,
        token_file=token_file,
        login=login,
        namespace=namespace,
        root=root,
        intermediate=intermediate,
        ca_file=_text(given, "CAFile"),
        ca_path=_text(given, "CAPath"),
        cert_file=_text(given, "CertFile"),
        key_file=_text(given, "KeyFile"),
        server_name=_text(given, "TLSServerName"),
        skip_verify=skip_verify in ("true", "1"),
    )


def _login(block: Mapping[str, Any]) -> Login:
    """The login of an ``AuthMethod``; its path is empty for the type ``token``."""
    method = {plain(key): value for key, value in block.items()}
    kind, params = _text(method, "Type").lower(), dict(_block(method, "Params"))
    if kind not in _FILE_PARAMS:
        supported = ", ".join(sorted(_FILE_PARAMS))
        raise ValueError(f'the Vault auth method "{kind}" is not built; use one of {supported}')
    if params.pop("remove_secret_id_file_after_reading", False):
        raise ValueError("remove_secret_id_file_after_reading is not built")
    if params.pop("secret_id_response_wrapping_path", ""):
        raise ValueError("secret_id_response_wrapping_path is not built")
    files = {
        name: str(params.pop(key)) for key, name in _FILE_PARAMS[kind].items() if params.get(key)
    }
    if kind == "kubernetes" and not params.get("jwt"):
        files.setdefault("jwt", SERVICE_ACCOUNT_TOKEN)
    path = f"auth/{_path(method, 'MountPath') if method.get('mountpath') else kind}/login"
    if kind in _USER_METHODS:
        path += f"/{_path(params, 'username')}"
    return Login("" if kind == "token" else path, params, files, kind)


def _address(text: str) -> str:
    parts = urlsplit(text)
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0:
        raise ValueError("Address must be a URL such as https://vault.example.com:8200")
    if parts.username is not None or parts.query or parts.fragment:
        raise ValueError("Address must have no credentials, query or fragment")
    return text.rstrip("/")


def _text(given: Mapping[str, Any], name: str) -> str:
    value = given.get(plain(name))
    if value is not None and not isinstance(value, str):
        raise ValueError(f"'{name}' must be a string")
    return (value or "").strip()


def _path(given: Mapping[str, Any], name: str) -> str:
    path = _text(given, name).strip("/")
    if not _PATH.fullmatch(path):
        raise ValueError(f"{name} is missing or invalid")
    return path


def _block(given: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    value = given.get(plain(name)) or {}
    if isinstance(value, list) and len(value) == 1:  # an HCL block
        value = value[0]
    if not isinstance(value, dict):
        raise ValueError(f"'{name}' must be an object")  # noqa: TRY004 - it is the user's value
    return value
