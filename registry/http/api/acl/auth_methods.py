"""The auth method, binding rule, login and logout endpoints."""

from __future__ import annotations

from typing import Final

from lictor.error_codes import ErrorCode
from lictor.registry.acl.auth.binding_rules import new_rule_problem, token_name_problem
from lictor.registry.compat import unsupported
from lictor.registry.compat.uuids import uuid_problem
from lictor.registry.errors import Refused
from lictor.registry.http.api.lists import by, caseless, records
from lictor.registry.http.routing.errors import StatusError, bad_request, checked_uuid
from lictor.registry.http.routing.outcomes import Ask, Propose, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import BLOCKING
from lictor.registry.model.acl import AuthMethod, BindingRule
from lictor.registry.model.commands.acl import (
    DeleteAuthMethod,
    DeleteBindingRule,
    SetAuthMethod,
    SetBindingRule,
)
from lictor.registry.model.operator.tokens import LogIn, LogOut
from lictor.registry.model.questions.acl import (
    ListAuthMethods,
    ListBindingRules,
    ReadAuthMethod,
    ReadBindingRule,
)
from lictor.registry.state.commands.acl.tokens import MAX_TOKEN_TTL
from lictor.runtime.interfaces import uuid4

from .bodies import AuthMethodBody, BindingRuleBody, LoginBody, variables
from .responses import (
    AuthMethodListEntry,
    AuthMethodResponse,
    Token,
    auth_method,
    listed_method,
    token,
)
from .routes import deleted, one_or_none, read_list, route, written

NO_NAME: Final = "the path must end in an auth method's name"
NO_RULE: Final = "the path must end in a binding rule's ID"


_METHODS: Final = records(
    caseless("Name"), AuthMethodListEntry, "Name", "Type", "DisplayName", "Description"
)


@route("GET", "/v1/acl/auth-methods", acl="acl:read", reads=BLOCKING, listing=_METHODS)
def list_auth_methods(_: Request) -> Ask[list[AuthMethodListEntry]]:
    """List auth methods, without their configuration."""
    return read_list(ListAuthMethods(), listed_method)


@route("GET", "/v1/acl/auth-method/{name}", acl="acl:read", reads=BLOCKING)
def read_auth_method(request: Request) -> Ask[AuthMethodResponse]:
    """Read an auth method."""
    return one_or_none(ReadAuthMethod(request.required(NO_NAME)), auth_method)


@route("PUT", "/v1/acl/auth-method", acl="acl:write", body=AuthMethodBody)
@route("PUT", "/v1/acl/auth-method/{name}", acl="acl:write", body=AuthMethodBody)
async def write_auth_method(request: Request) -> Reply[AuthMethodResponse]:
    """Create or update an auth method."""
    body = await request.process_body(request.decode, AuthMethodBody)
    command = await method_write(request, body, request.rest)
    return await written(request, command, command.method, ReadAuthMethod, auth_method)


async def method_write(request: Request, body: AuthMethodBody, path_name: str) -> SetAuthMethod:
    """The command that writes an auth method. ``body`` names it if ``path_name`` is empty."""
    from lictor.registry.acl.auth.methods import settings_problem  # lazy: it loads OpenSSL

    if path_name and body.name not in {"", path_name}:
        raise bad_request("Name in the body differs from the name in the path")
    if body.type == "aws-iam":
        raise Refused(f'Type "aws-iam": {unsupported.AWS_IAM.reason}')
    name = body.name or path_name
    old = (await request.server.read(ReadAuthMethod(name))).value if name else None
    record = AuthMethod(
        name=name,
        type=body.type or (old.type if old is not None else ""),
        display_name=body.display_name,
        description=body.description,
        max_token_ttl=body.max_token_ttl,
        token_locality=body.token_locality,
        token_name_format=body.token_name_format,
        config=body.config,
        create_index=0,
        modify_index=0,
    )
    problem = await request.process_body(settings_problem, record)
    if not problem and record.token_name_format:
        problem = token_name_problem(record)
    return SetAuthMethod(record, problem, long_lived=body.max_token_ttl > MAX_TOKEN_TTL)


@route("DELETE", "/v1/acl/auth-method/{name}", acl="acl:write")
async def delete_auth_method(request: Request) -> Propose[bool]:
    """Delete an auth method, its binding rules and the tokens that it issued."""
    name = request.required(NO_NAME)
    return await deleted(request, DeleteAuthMethod(name), ReadAuthMethod(name), "auth method")


_RULES: Final = records(
    by("ID"), BindingRule, "ID", "Description", "AuthMethod", "Selector", "BindType", "BindName"
)


@route(
    "GET",
    "/v1/acl/binding-rules",
    acl="acl:read",
    reads=BLOCKING,
    query=("authmethod",),
    listing=_RULES,
)
def list_binding_rules(request: Request) -> Ask[list[BindingRule]]:
    """List binding rules, optionally those of one ``?authmethod``."""
    return read_list(ListBindingRules(request.query.get("authmethod") or ""), lambda rule: rule)


@route("GET", "/v1/acl/binding-rule/{id}", acl="acl:read", reads=BLOCKING)
def read_binding_rule(request: Request) -> Ask[BindingRule]:
    """Read a binding rule."""
    id_ = checked_uuid(request.required(NO_RULE), "binding rule")
    return one_or_none(ReadBindingRule(id_), lambda rule: rule)


@route("PUT", "/v1/acl/binding-rule", acl="acl:write", body=BindingRuleBody)
@route("PUT", "/v1/acl/binding-rule/{id}", acl="acl:write", body=BindingRuleBody)
async def write_binding_rule(request: Request) -> Reply[BindingRule]:
    """Create a binding rule, or update the one with the given ID."""
    body = await request.process_body(request.decode, BindingRuleBody)
    command = await rule_write(request, body, request.rest)
    return await written(request, command, command.rule, ReadBindingRule, lambda rule: rule)


async def rule_write(request: Request, body: BindingRuleBody, id_: str) -> SetBindingRule:
    """The command that updates the binding rule ``id_``, or creates one if that is empty."""
    if body.id and body.id != id_:
        raise bad_request("ID in the body differs from the ID in the path")
    if id_ and uuid_problem(id_):
        raise Refused("the binding rule's ID in the path is not a UUID")
    server, method = request.server, body.auth_method
    if id_ and not method:
        old = (await server.read(ReadBindingRule(id_.lower()))).value
        method = old.auth_method if old is not None else ""
    record = BindingRule(
        id=id_.lower() or uuid4(request.context.runtime.rng),
        description=body.description,
        auth_method=method,
        selector=body.selector,
        bind_type=body.bind_type,
        bind_name=body.bind_name,
        bind_vars=variables(body.bind_vars),
        create_index=0,
        modify_index=0,
    )
    by = (await server.read(ReadAuthMethod(method))).value if method else None
    problem = await request.offload(new_rule_problem, record, by) if by is not None else ""
    return SetBindingRule(
        record, exists=bool(id_), problem=problem, binds_policy=body.bind_type == "policy"
    )


@route("DELETE", "/v1/acl/binding-rule/{id}", acl="acl:write")
async def delete_binding_rule(request: Request) -> Propose[bool]:
    """Delete a binding rule; an unknown ID is a 404."""
    id_ = checked_uuid(request.required(NO_RULE), "binding rule")
    return await deleted(request, DeleteBindingRule(id_), ReadBindingRule(id_), "binding rule")


@route("POST", "/v1/acl/login", acl="public", body=LoginBody)
async def log_in(request: Request) -> Reply[Token]:
    """Exchange an auth method's bearer token for an ACL token."""
    body = await request.process_body(request.decode, LoginBody)
    login = LogIn(body.auth_method, body.bearer_token, body.meta or {}, request.origin)
    return Reply.of(token(await request.server.operate(login)))


@route("POST", "/v1/acl/logout", acl="public")
async def log_out(request: Request) -> Reply[bool]:
    """Delete the request's own token, if it was issued by a login."""
    if not request.secret:
        raise StatusError(
            401, "send the token to log out in X-Consul-Token", code=ErrorCode.ACL_NOT_FOUND
        )
    return Reply.of(await request.server.operate(LogOut(request.secret, request.origin)))
