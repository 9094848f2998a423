"""A client of Vault's HTTP API that logs in and keeps its token valid."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Mapping
from math import inf
from pathlib import Path
from typing import Any, Final, TypeAlias

import msgspec
import structlog

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.runtime.credentials import FollowedFiles
from lictor.runtime.http_client import open_response, read_body
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tls_context import HTTP1, add_trust_anchors, new_context

from .vault_config import VaultConfig
from .vault_login import LoginCredentials, TokenFile, log_unusable

log = structlog.get_logger("connect")

TIMEOUT: Final = 10.0
"""Seconds for one request."""

MAX_BYTES: Final = 1024 * 1024
"""Size limit of one response."""

LOGIN_INTERVAL: Final = 5.0
"""Seconds after a login in which a denied request does not cause another."""

TOKEN_POLICY: Final = (
    "The token must be valid, and its policy must grant read on auth/token/lookup-self and update"  # noqa: S105
    " on auth/token/renew-self"
)

Send: TypeAlias = Callable[[str, str, Mapping[str, str], Any], Awaitable[tuple[int, bytes]]]
"""Sends method, path, headers and JSON body; returns status and body. Raises OSError."""


class VaultError(Refused):
    """Vault cannot be reached, or refused a request."""

    code = ErrorCode.VAULT_FAILED

    status = 0
    """The HTTP status; 0 if there was no response."""


class LoginFailed(VaultError):
    """There is no new token. It has no status, which callers would take for their request's."""


class HTTPTransport:
    """A :data:`Send` over aiohttp. It follows no redirect, which would pass the token on."""

    def __init__(self, config: VaultConfig, runtime: Runtime) -> None:
        self._config = config
        self._disk = runtime.disk
        self._context: FollowedFiles[ssl.SSLContext] | None = None

    async def __call__(
        self, method: str, path: str, headers: Mapping[str, str], body: Any
    ) -> tuple[int, bytes]:
        """See :data:`Send`."""
        config = self._config
        is_tls = config.address.lower().startswith("https:")
        try:
            context = await self._disk.run_aside(self._current_context) if is_tls else None
            async with open_response(
                method,
                f"{config.address}/v1/{path}",
                timeout=TIMEOUT,
                tls=context,
                headers=headers.items(),
                json=body,
                server_name=config.server_name if is_tls else "",
            ) as response:
                return response.status, await read_body(response, MAX_BYTES)
        except (OSError, ValueError) as error:
            raise OSError(str(error)) from None

    def _current_context(self) -> ssl.SSLContext:
        if self._context is None:
            config = self._config
            paths = config.ca_file, config.ca_path, config.cert_file, config.key_file
            self._context = FollowedFiles(paths, self._load_context, on_error=log_unusable)
        return self._context.current()

    def _load_context(self) -> ssl.SSLContext:
        config, disk = self._config, self._disk
        context = new_context(
            ssl.PROTOCOL_TLS_CLIENT, verify=not config.skip_verify, protocols=HTTP1
        )
        if config.ca_file:
            add_trust_anchors(context, disk.read(Path(config.ca_file)))
        elif config.ca_path:
            files = (Path(config.ca_path, name) for name in disk.names(Path(config.ca_path)))
            add_trust_anchors(context, b"\n".join(disk.read(it) for it in files if it.is_file()))
        else:
            context.load_default_certs()
        if config.cert_file:
            context.load_cert_chain(config.cert_file, config.key_file, password=b"")
        return context


class _Auth(msgspec.Struct):
    client_token: str = ""
    lease_duration: int = 0
    renewable: bool = False


class _Response(msgspec.Struct):
    data: dict[str, Any] | None = None
    auth: _Auth | None = None
    errors: list[str] | None = None


class VaultClient:
    """Authenticated requests to one Vault. Its errors and logs never contain the token."""

    def __init__(self, config: VaultConfig, runtime: Runtime, send: Send) -> None:
        self._config = config
        self._runtime = runtime
        self._send = send
        self._token = config.token
        self._file = TokenFile(config.token_file, runtime.disk) if config.token_file else None
        self.login = LoginCredentials(config.login, runtime) if config.login else None
        self._logging_in = asyncio.Lock()
        self._logged_in_at = -inf
        self._lease = 0
        """Seconds for which the last login's token was valid."""
        self._renew_at = -inf
        self._renewed_token = ""
        """The token that :meth:`keep_token_valid` has last looked at."""

    async def call(
        self, method: str, path: str, body: Any = None, *, namespace: str
    ) -> dict[str, Any]:
        """The ``data`` of the response. Raises VaultError."""
        return self._decode(await self.raw(method, path, body, namespace=namespace)).data or {}

    async def raw(self, method: str, path: str, body: Any = None, *, namespace: str) -> bytes:
        """The body of the response. With an auth method, a denial causes one new login.

        Raises:
            VaultError: there is no successful response.
        """
        self._follow_token_file()
        login = self.login
        if login is not None and not self._token:
            await self._log_in(login, replacing="")
        token = self._token
        try:
            return await self._request(method, path, body, namespace, token)
        except VaultError as error:
            is_new = self._runtime.clock.now() - self._logged_in_at < LOGIN_INTERVAL
            if login is None or error.status != 403 or (is_new and token == self._token):
                raise
        await self._log_in(login, replacing=token)
        return await self._request(method, path, body, namespace, self._token)

    async def keep_token_valid(self) -> float:
        """Renew or replace the token if that is due; return the instant to call again.

        Raises:
            VaultError: the token is invalid, or Vault cannot be reached.
        """
        if self._runtime.clock.now() < self._renew_at and not self.has_new_token():
            return self._renew_at
        self._follow_token_file()
        login, self._renewed_token, self._renew_at = self.login, self._token, -inf
        try:
            ttl, expires = await self._renew()
        except VaultError as error:
            if error.status != 403:
                raise
            if login is not None:  # the denial has just caused a login
                self._renew_at = self._runtime.clock.now() + (self._lease / 2 or inf)
                return self._renew_at
            ttl, expires = await self._renew_self(), True  # only the lookup may be denied
        if login is not None and expires and ttl <= self._lease / 2:  # it nears its maximum TTL
            await self._log_in(login, replacing=self._token)
            ttl = self._lease
        self._renew_at = self._runtime.clock.now() + (max(ttl / 2, 1.0) if expires else inf)
        return self._renew_at

    def has_new_token(self) -> bool:
        """Whether the token's file has one that :meth:`keep_token_valid` has not seen."""
        try:
            self._follow_token_file()
        except LoginFailed:  # the next request reports it
            return False
        return self._file is not None and self._token != self._renewed_token

    def _follow_token_file(self) -> None:
        if self._file is None:
            return
        try:
            token = self._file.token()
        except ValueError as error:
            raise LoginFailed(f"Vault's token: {error}") from None
        if self._token not in ("", token):
            log.info("vault token replaced", path=self._config.token_file)
        self._token = token

    async def check_token(self) -> None:
        """Try what keeps a configured token valid. One from a login is replaced instead.

        Raises:
            VaultError: it is denied, or Vault cannot be reached.
        """
        if self._config.login is None:
            try:
                await self._renew()
            except VaultError as error:
                if error.status == 403:
                    raise VaultError(f"{error}. {TOKEN_POLICY}") from None
                raise

    async def _renew(self) -> tuple[int, bool]:
        """Renew the token if it is renewable; return its TTL, and whether it expires."""
        own = await self.call("GET", "auth/token/lookup-self", namespace=self._config.namespace)
        ttl = own["ttl"] if isinstance(own.get("ttl"), int) else 0
        if ttl and own.get("renewable"):
            ttl = await self._renew_self(ttl)
        elif ttl and self._config.login is None:
            log.warning("the vault token cannot be renewed", expires_in_seconds=ttl)
        return ttl, bool(ttl or own.get("expire_time"))

    async def _renew_self(self, known_ttl: int = 0) -> int:
        body = await self.raw("POST", "auth/token/renew-self", {}, namespace=self._config.namespace)
        return (self._decode(body).auth or _Auth(lease_duration=known_ttl)).lease_duration

    async def _log_in(self, login: LoginCredentials, *, replacing: str) -> None:
        async with self._logging_in:
            if self._token != replacing:
                return
            try:
                params = login.params()
            except ValueError as error:
                raise LoginFailed(str(error)) from None
            try:
                body = await self._request("POST", login.path, params, self._config.namespace, "")
            except VaultError as error:
                raise LoginFailed(login.failed(params, error.status, str(error))) from None
            login.accepted()
            auth = self._decode(body).auth
            if auth is None or not auth.client_token:
                raise VaultError("Vault login: the response has no token")
            self._token, self._lease = auth.client_token, auth.lease_duration
            self._logged_in_at = self._runtime.clock.now()
            log.info("logged in to vault", path=login.path)

    async def _request(
        self, method: str, path: str, body: Any, namespace: str, token: str
    ) -> bytes:
        headers = {
            "X-Vault-Request": "true",
            "X-Vault-Token": token,
            "X-Vault-Namespace": namespace,
        }
        status = 0
        try:
            status, content = await self._send(
                method, path, {name: value for name, value in headers.items() if value}, body
            )
        except OSError as error:
            why = str(error)
        else:
            if 200 <= status < 300:
                return content
            try:
                why = f"{status} {'; '.join(self._decode(content).errors or ())}"
            except VaultError:
                why = str(status)
        for secret in self._secrets(token, body if not token else {}):
            why = why.replace(secret, "<hidden>")
        failure = VaultError(f"Vault: {method} {path}: {' '.join(why.split())[:500]}")
        failure.status = status
        raise failure

    @staticmethod
    def _secrets(token: str, params: Mapping[str, Any]) -> list[str]:
        """What an error must not repeat."""
        values = [token, *(params.get(name) for name in ("jwt", "password", "secret_id", "token"))]
        return [value for value in values if value and isinstance(value, str)]

    @staticmethod
    def _decode(content: bytes) -> _Response:
        try:
            return msgspec.json.decode(content or b"{}", type=_Response)
        except msgspec.DecodeError, RecursionError:
            raise VaultError("Vault: the response is not in Vault's format") from None
