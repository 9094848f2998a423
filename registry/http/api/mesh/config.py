"""Config entries (``/v1/config``) and the chains compiled from them (``/v1/discovery-chain``)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, TypedDict, cast

from lictor import phrases
from lictor.connect.discovery import release
from lictor.connect.discovery.chain import Overrides
from lictor.connect.discovery.config_entries import (
    GLOBAL,
    INTENTIONS,
    KIND_OF,
    WILDCARD,
    AnyEntry,
    ProxyDefaults,
)
from lictor.connect.discovery.traffic_entries import ServiceResolver
from lictor.connect.records import GoDuration, MeshGateway, Record
from lictor.error_codes import ErrorCode
from lictor.registry.compat import durations, json_decode
from lictor.registry.compat.encoding import encode_json
from lictor.registry.compat.json_syntax import InvalidJson
from lictor.registry.compat.mapstructure import decode
from lictor.registry.compat.url import BadNumber, parse_uint, quoted
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.mesh import check_permissive
from lictor.registry.config_entries.problems import Misnamed, Nameless, WildcardDefaults
from lictor.registry.config_entries.validation import kind_of, read_new_entry
from lictor.registry.errors import InvalidRequest, NotFound, Refused, RegistryError
from lictor.registry.filter import ENTRY_FIELDS
from lictor.registry.http.api.lists import caseless
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import JSON, Ask, Reply
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    BLOCKING_WITH_HISTORY,
    RPC,
    RPC_WITH_CONSISTENCY,
    Reads,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    SetConfigEntry,
    SetServiceIntentions,
)
from lictor.registry.model.operator.federation import ReadReplication, Replication
from lictor.registry.model.questions.mesh import CompileChain, ListConfigEntries, ReadConfigEntry
from lictor.registry.model.records import AnyConfigEntry, ServiceIntentions
from lictor.registry.queries.answer import Answer

from . import entry_durations, entry_json
from .connect import require_connect
from .entry_warnings import write_with_warnings
from .partitioned_chain import PartitionedChain, partitioned

PROXY_DEFAULTS: Final = KIND_OF[ProxyDefaults]
MODES: Final = frozenset({"", "none", "local", "remote"})

route = RouteTable(
    "config", namespaced=False, forward="reads", audit=AUDIT_DENIED, in_primary=True, quirks=RPC
)
chains = RouteTable(
    "discovery-chain",
    {"compile-dc": ("string", "Compile the chain for this datacenter.")},
    namespaced=False,
    forward="reads",
    quirks=RPC_WITH_CONSISTENCY,
)


@route("PUT", "/v1/config", acl="service:write", query=("cas", "dc"), body=dict[str, Any])
async def write_entry(request: Request) -> Reply[bool]:
    """Write a config entry; with ``?cas``, only if its modify index matches."""
    # offloaded at any size: the entry may have regular expressions to compile
    command = await request.offload(_write_command, request)
    if isinstance(command, SetConfigEntry):
        await require_permissive_allowed(request, command.entry)
        if isinstance(command.entry, ServiceResolver) and _cas(request) is None:
            await _require_release_kept(request, command.entry)
    return await write_with_warnings(request, command, partial(_write, request, command))


async def _write(request: Request, command: AnyCommand) -> bool:
    """Entries are written in the primary. ``?dc`` only says where the index of ``?cas`` is from."""
    own, server = request.config, request.server
    name = request.query.get("dc") or request.query.get("datacenter")
    if _cas(request) and name and name != own.datacenter:
        there = server.for_datacenter(name)
        primary = own.current_primary or own.datacenter
        if there is not None and name != primary:
            with suppress(Refused):  # an unknown datacenter is ignored, as in Consul
                found: Replication = await there.with_token("").operate(ReadReplication())
                server = there if found.primary_datacenter == primary else server
        elif there is not None:
            server = there
    request.command = command
    return cast(bool, await server.write(command, request.origin))


async def require_permissive_allowed(request: Request, entry: AnyEntry) -> None:
    """Refuse to switch permissive mode on unless the mesh entry allows it."""
    if getattr(entry, "mutual_tls_mode", "") != "permissive":
        return
    mesh = (await request.server.read(ReadConfigEntry("mesh", "mesh"))).value
    if mesh is None or not mesh.allow_enabling_permissive_mutual_tls:
        old = (await request.server.read(ReadConfigEntry(KIND_OF[type(entry)], entry.name))).value
        check_permissive(entry, old, mesh)


async def _require_release_kept(request: Request, entry: ServiceResolver) -> None:
    """Refuse to give traffic to versions that ``lictor rollout`` has rejected or replaced."""
    question = ReadConfigEntry(KIND_OF[ServiceResolver], entry.name)
    try:
        live = (await request.server.read(question, mode="stale")).value
    except RegistryError:  # the write reports a missing permission or server
        return
    if live is not None and release.is_erased(live, entry):
        raise StatusError(
            409,
            f"this write would undo what lictor rollout released for {entry.name}. Keep the entry's"
            " Subsets, DefaultSubset and Meta, as lictor config write does, or use ?cas",
        )


def _write_command(request: Request) -> AnyCommand:
    with decoding_entries():
        kind, document = kind_of(as_entry(json_decode.decode_any(request.body)))
        try:
            entry = read_new_entry(kind, document)
        except Refused as error:  # decode errors precede the namespace check; rule errors follow
            if kind != INTENTIONS:
                request.refuse_namespace()
                request.defer_token_check()
            if isinstance(error, Nameless | Misnamed):
                request.defer_authorization(KINDS[kind].write, "")
            elif isinstance(error, WildcardDefaults):
                request.defer_authorization("service", WILDCARD)
            raise
        request.refuse_namespace()
        if isinstance(entry, ServiceIntentions):
            return SetServiceIntentions(entry, _cas(request), as_written=True)
        return SetConfigEntry(entry, _cas(request), as_written=True, exact=True)


@route(
    "GET",
    "/v1/config/{entry}",
    acl="service:read",
    reads=BLOCKING_WITH_HISTORY,
    query=("durations",),
    listing=Listing(caseless("Kind", "Namespace", "Name"), ENTRY_FIELDS),
)
def read_entries(request: Request) -> Ask[AnyConfigEntry | list[AnyConfigEntry]]:
    """Read a config entry by kind and name, or list the entries of a kind."""
    request.refuse_namespace()  # unusually, after the read options
    kind, slash, name = request.rest.partition("/")
    check_datacenter(request.query, request.config.datacenter)
    request.defer_token_check()
    if kind and kind not in KINDS:
        raise Refused(f"{phrases.UNKNOWN_ENTRY_KIND}: {kind}", code=ErrorCode.UNKNOWN_ENTRY_KIND)
    as_text = _wants_text(request)
    printed = partial(entry_json.printed, for_lictor=as_text)

    def present_all(answer: Answer) -> Reply[list[AnyConfigEntry]]:
        entries = _shown(answer, as_text=as_text)
        if entries is answer.value and not entry_json.is_reshaped(kind, answer.body):
            return Reply(200, answer.body, JSON)
        return Reply(200, encode_json(list(map(printed, entries))), JSON)

    if not slash:
        return Ask(ListConfigEntries(kind), present_all)

    def present(answer: Answer) -> Reply[AnyConfigEntry]:
        if answer.value is None:
            missing = f"{phrases.ENTRY_NOT_FOUND} for {quoted(kind)} / {quoted(name)}"
            return Reply(404, missing.encode(), code=ErrorCode.ENTRY_NOT_FOUND)
        return Reply(200, encode_json(printed(_shown(answer, as_text=as_text))), JSON)

    return Ask(ReadConfigEntry(kind, name), present)


def _shown(answer: Answer, *, as_text: bool) -> Any:
    """The value of ``answer`` with its durations as the client reads them."""
    if as_text or not entry_durations.has_any(answer.body):
        return answer.value
    return entry_durations.with_numbers(answer.value)


@route("DELETE", "/v1/config/{entry}", acl="service:write", query=("cas", "dc"))
async def delete_entry(request: Request) -> Reply[bool | dict[str, object]]:
    """Delete a config entry; with ``?cas``, only if its modify index matches."""
    kind, slash, name = request.rest.partition("/")
    if not slash:
        raise NotFound("the path must end in the kind and the name of a config entry")
    if kind not in KINDS:
        raise bad_request(
            f"{phrases.UNKNOWN_ENTRY_KIND}: {kind}", code=ErrorCode.UNKNOWN_ENTRY_KIND
        )
    request.refuse_namespace()
    cas = _cas(request)
    if kind == PROXY_DEFAULTS:
        if name.lower() != GLOBAL:
            request.defer_authorization(KINDS[kind].write, "")
            raise Misnamed(kind, GLOBAL)
        name = GLOBAL
    done = await _write(request, DeleteConfigEntry(kind, name, cas))
    # without ?cas Consul returns no result; with it, newer versions return a boolean
    return Reply.of({} if cas is None else done)


# -- chains ---------------------------------------------------------------------------------------


class OverridesBody(Record, frozen=True, kw_only=True):
    """Overrides for compiling a discovery chain."""

    override_protocol: str
    """Compile as if the service had this protocol."""
    override_connect_timeout: GoDuration
    """Replaces the ``ConnectTimeout`` of the resolvers."""
    override_mesh_gateway: MeshGateway
    """Replaces the mesh gateway mode of the targets."""


MAX_PROTOCOL: Final = 256
"""The longest protocol override; it is hashed byte by byte, which blocks the event loop."""


class CompiledChain(TypedDict):
    """A service's discovery chain."""

    Chain: PartitionedChain
    """The service's router, splitter and resolver entries, combined into one graph."""


@chains(
    "GET",
    "/v1/discovery-chain/{service}",
    acl="service:read",
    reads=Reads(blocking=True, cacheable=True, history=True),
    query=("compile-dc", "durations"),
)
def read_chain(request: Request) -> Ask[CompiledChain]:
    """Read a service's compiled discovery chain."""
    return _chain(request, Overrides())


@chains(
    "POST",
    "/v1/discovery-chain/{service}",
    acl="service:read",
    reads=Reads(blocking=True, cacheable=True),
    read_only=True,
    query=("compile-dc", "durations"),
    body=OverridesBody,
)
def compile_chain(request: Request) -> Ask[CompiledChain]:
    """Compile a discovery chain with a protocol, timeout or mesh gateway override."""
    if not request.rest:
        return _chain(request, Overrides())
    request.refuse_namespace()
    with decoding_entries():
        document = as_entry(json_decode.decode(request.body, dict[str, Any]))
        body = decode(document, OverridesBody, strict=False)
    if len(body.override_protocol) > MAX_PROTOCOL:
        raise bad_request(f"OverrideProtocol has more than {MAX_PROTOCOL} characters")
    mode = body.override_mesh_gateway.mode
    if mode not in MODES:
        raise bad_request(f'OverrideMeshGateway.Mode is "{mode}"; use none, local or remote')
    timeout = body.override_connect_timeout
    if timeout.startswith("-"):
        timeout = GoDuration("")
    overrides = Overrides(
        protocol=body.override_protocol,
        connect_timeout=timeout,
        connect_timeout_ns=durations.parse_ns(timeout) if timeout else 0,
        mesh_gateway=mode,
    )
    return _chain(request, overrides)


def _chain(request: Request, overrides: Overrides) -> Ask[CompiledChain]:
    service = request.required("the path must end in a service name")
    request.refuse_namespace()
    require_connect(request)
    datacenter = request.query.get("compile-dc") or request.config.datacenter
    input_limits.NAME.check(len(service), "service")  # both are repeated in every target
    input_limits.NAME.check(len(datacenter), "compile-dc")
    as_text = _wants_text(request)

    def present(answer: Answer) -> Reply[CompiledChain]:
        if as_text:  # Lictor's proxies have the stored names in their metrics and their status
            return Reply(200, b'{"Chain":' + answer.body + b"}", JSON)
        return Reply.of({"Chain": partitioned(_shown(answer, as_text=False))})

    return Ask(CompileChain(service, datacenter, overrides, request.config.datacenter), present)


# -- parts ----------------------------------------------------------------------------------------


@contextmanager
def decoding_entries() -> Iterator[None]:
    """Turn decode errors in the block into a 400."""
    try:
        yield
    except (InvalidJson, InvalidRequest) as error:
        raise bad_request(
            f"{phrases.MALFORMED_ENTRY}{error}", code=ErrorCode.MALFORMED_ENTRY
        ) from error


def as_entry(value: Any) -> Mapping[str, Any]:
    """``value`` as a JSON object; null counts as an empty one.

    Raises:
        InvalidRequest: it is not an object.
        TooLarge: a field exceeds its limit.
    """
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise InvalidRequest("expected an object")
    input_limits.check_entry(value)
    return value


def _wants_text(request: Request) -> bool:
    """Whether to give config entries and chains as they are stored, with durations as text."""
    return request.query.get("durations") == "text"


def _cas(request: Request) -> int | None:
    text = request.query.get("cas")
    if not text:
        return None
    try:
        return parse_uint(text)
    except BadNumber as error:
        raise Refused(f"?cas: {error}") from error
