"""Reads of ACL tokens, policies, roles, auth methods and binding rules.

Link names are resolved on read; dangling links are omitted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.templated_policies import services_of
from lictor.registry.errors import NoToken, ReadElsewhere
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.model.acl import (
    ACLPolicy,
    ACLRole,
    ACLToken,
    AuthMethod,
    BindingRule,
    Link,
    ResolvedToken,
    secret_digest,
)
from lictor.registry.model.questions.acl import (
    ListAuthMethods,
    ListBindingRules,
    ListPolicies,
    ListRoles,
    ListTokens,
    ReadAuthMethod,
    ReadBindingRule,
    ReadOwnToken,
    ReadPolicy,
    ReadRights,
    ReadRole,
    ReadToken,
    ResolveToken,
)
from lictor.registry.model.redaction import shown_url
from lictor.registry.queries.acl_filter import HIDDEN, Caller, public, requires
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.queries.token_lookup import (
    find_token,
    has_expired,
    lacks_global_tokens,
    stored_token,
    token_by_digest,
)
from lictor.registry.queries.token_resolver import EVERYTHING, Granted, resolve_accessor
from lictor.registry.state.store import ONLY
from lictor.registry.state.table import Table
from lictor.registry.state.view import View


def _require_tokens_here(caller: Caller) -> None:
    if lacks_global_tokens(caller.view.state):
        raise ReadElsewhere("global tokens are read in the primary datacenter")


def _visible_token(caller: Caller, _: ReadToken, token: ACLToken | None) -> ACLToken | None:
    if token is None:
        _require_tokens_here(caller)
    caller.require("acl", "", "read")
    return None if token is None else visible_token(caller.authorizer, token)


def _visible_tokens(view: View, caller: Caller, question: ListTokens, _: Matches) -> object:
    _require_tokens_here(caller)
    caller.require("acl", "", "read")
    return [visible_token(caller.authorizer, each) for each in metered(list_tokens(view, question))]


def visible_token(reader: Authorizer, token: ACLToken) -> ACLToken:
    """``token`` with its secret redacted, unless the reader has ``acl:write``."""
    if reader.allows("acl", "", "write"):
        return token
    return replace(token, secret_id=HIDDEN)


@query(acl=_visible_token)
def read_token(view: View, question: ReadToken) -> ACLToken | None:
    """See :class:`ReadToken`."""
    found = view.get(view.state.tokens, question.accessor)
    return None if found is None else _named(view, found)


def _own_token(view: View, caller: Caller, question: ReadOwnToken, _: Matches) -> object:
    """The secret is the proof. The token is read anew, although it may be cached."""
    if question.secret and stored_token(caller.view.state, question.secret) is None:
        _require_tokens_here(caller)
    return read_own_token(view, question)


@query(acl=During(_own_token))
def read_own_token(view: View, question: ReadOwnToken) -> ACLToken | None:
    """See :class:`ReadOwnToken`."""
    if (stored := token_of(view, question.secret)) is not None or not question.secret:
        return None if stored is None or has_expired(view.state, stored) else _named(view, stored)
    try:
        token = find_token(view, question.secret).token
    except NoToken:
        return None
    view.raise_index(token.modify_index)
    return replace(
        token,
        secret_id=question.secret,
        policies=tuple(link for link in token.policies if link.name),
        roles=tuple(link for link in token.roles if link.name),
    )


@query(acl=public)
def resolve_token(view: View, question: ResolveToken) -> ResolvedToken:
    """See :class:`ResolveToken`."""
    state = view.state
    own = view.get(state.primary_identity, ONLY)
    identity = own.id if own else ""
    token = token_of(view, question.secret)
    if token is None or token.local or has_expired(state, token):
        return ResolvedToken(identity=identity)
    roles = [role for link in token.roles if (role := view.get(state.roles, link.id))]
    holders: list[ACLToken | ACLRole] = [token, *roles]
    ids = dict.fromkeys(link.id for holder in holders for link in holder.policies)
    policies = [policy for id_ in ids if (policy := view.get(state.policies, id_))]
    replicated = question.index if question.identity == identity else 0
    named = _named(view, token)
    return ResolvedToken(
        replace(
            named,
            secret_id="",
            policies=named.policies + _dangling(token.policies, named.policies),
            roles=named.roles + _dangling(token.roles, named.roles),
        ),
        identity,
        tuple(role for role in roles if role.modify_index > replicated),
        tuple(policy for policy in policies if policy.modify_index > replicated),
    )


def _dangling(links: tuple[Link, ...], live: tuple[Link, ...]) -> tuple[Link, ...]:
    """The links to deleted records, without names. A secondary needs their tombstones' indexes."""
    ids = {link.id for link in live}
    return tuple(Link(id=link.id) for link in links if link.id not in ids)


def token_of(view: View, secret: str) -> ACLToken | None:
    """The token with this secret, without resolving link names."""
    digest = secret_digest(secret)
    token = token_by_digest(view, digest)
    if token is None:
        view.raise_index(view.state.tokens.entry_index("secret", digest))
    return token


@query(acl=During(_visible_tokens))
def list_tokens(view: View, question: ListTokens) -> list[ACLToken]:
    """See :class:`ListTokens`."""
    tokens = view.state.tokens
    filters = (("policy", question.policy), ("role", question.role), ("method", question.method))
    index, entry = next((one for one in filters if one[1]), ("", ""))
    found = view.by(tokens, index, entry) if index else view.all(tokens)
    if question.service:
        found = [token for token in found if question.service in _services(token)]
    return [_named(view, token) for token in ordered(found, key=lambda token: token.accessor_id)]


def _services(token: ACLToken) -> list[str]:
    named = [identity.service_name for identity in token.service_identities]
    return [*named, *services_of(token.templated_policies)]


@query(acl=requires("acl"), lookup=True)
def read_policy(view: View, question: ReadPolicy) -> ACLPolicy | None:
    """See :class:`ReadPolicy`."""
    found: ACLPolicy | None = _find(view, view.state.policies, question.id, question.name)
    return found


@query(acl=requires("acl"))
def list_policies(view: View, _: ListPolicies) -> list[ACLPolicy]:
    """See :class:`ListPolicies`."""
    return ordered(view.all(view.state.policies), key=lambda policy: policy.name.lower())


@query(acl=requires("acl"))
def read_role(view: View, question: ReadRole) -> ACLRole | None:
    """See :class:`ReadRole`."""
    found = _find(view, view.state.roles, question.id, question.name)
    return None if found is None else _named(view, found)


@query(acl=requires("acl"))
def list_roles(view: View, question: ListRoles) -> list[ACLRole]:
    """See :class:`ListRoles`."""
    roles = view.state.roles
    found = view.by(roles, "policy", question.policy) if question.policy else view.all(roles)
    return [_named(view, role) for role in ordered(found, key=lambda role: role.name.lower())]


def _visible_method(caller: Caller, _: object, method: AuthMethod | None) -> AuthMethod | None:
    """``method`` without its credentials for the provider, unless the caller has ``acl:write``."""
    caller.require("acl", "", "read")
    if method is None or not method.config or caller.authorizer.allows("acl", "", "write"):
        return method
    config = dict(method.config)
    for name, value in method.config.items():
        if name.lower() == "serviceaccountjwt":
            config[name] = HIDDEN
        elif name.lower() in {"host", "jwksurl", "oidcdiscoveryurl"} and isinstance(value, str):
            config[name] = shown_url(value)
    return replace(method, config=config)


def _visible_methods(caller: Caller, question: object, methods: list[AuthMethod]) -> object:
    caller.require("acl", "", "read")
    return [_visible_method(caller, question, method) for method in metered(methods)]


@query(acl=_visible_method, lookup=True)
def read_auth_method(view: View, question: ReadAuthMethod) -> AuthMethod | None:
    """See :class:`ReadAuthMethod`."""
    return view.get(view.state.auth_methods, question.name.lower())


@query(acl=_visible_methods)
def list_auth_methods(view: View, _: ListAuthMethods) -> list[AuthMethod]:
    """See :class:`ListAuthMethods`."""
    return ordered(view.all(view.state.auth_methods), key=lambda method: method.name.lower())


@query(acl=requires("acl"), lookup=True)
def read_binding_rule(view: View, question: ReadBindingRule) -> BindingRule | None:
    """See :class:`ReadBindingRule`."""
    return view.get(view.state.binding_rules, question.id)


@query(acl=requires("acl"))
def list_binding_rules(view: View, question: ListBindingRules) -> list[BindingRule]:
    """See :class:`ListBindingRules`."""
    rules, method = view.state.binding_rules, question.method.lower()
    found = view.by(rules, "method", method) if method else view.all(rules)
    return ordered(found, key=lambda rule: rule.id)


def _permissions(_view: View, caller: Caller, question: ReadRights, _: Matches) -> Granted:
    if not question.accessor:
        return caller.granted
    caller.require("acl", "", "read")
    if question.accessor not in caller.view.state.tokens.rows:
        _require_tokens_here(caller)
    return resolve_accessor(caller.view, question.accessor, caller.settings)


@query(acl=During(_permissions))
def read_permissions(_view: View, _: ReadRights) -> Granted:
    """A question without a token comes from a server, which may do everything."""
    return EVERYTHING


def _find(view: View, table: Table[Any], id_: str, name: str) -> Any:
    """The record of that ID, else of that name."""
    if id_:
        return view.get(table, id_)
    return next(iter(view.by(table, "name", name.lower())), None)


def _named[HolderT: (ACLToken, ACLRole)](view: View, holder: HolderT) -> HolderT:
    """``holder`` with the names of its links filled in."""
    spend(1)
    changes: dict[str, Any] = {"policies": _links(view, view.state.policies, holder.policies)}
    if isinstance(holder, ACLToken):
        changes["roles"] = _links(view, view.state.roles, holder.roles)
    return replace(holder, **changes)


def _links(view: View, table: Table[Any], links: Iterable[Link]) -> tuple[Link, ...]:
    return tuple(_live_links(view, table, links))


def _live_links(view: View, table: Table[Any], links: Iterable[Link]) -> Iterator[Link]:
    for link in links:
        found = view.get(table, link.id)
        if found is not None:
            yield Link(id=link.id, name=found.name)
