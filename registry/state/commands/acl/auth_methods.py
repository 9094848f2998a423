"""Writes of auth methods and binding rules."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from lictor import phrases
from lictor.registry.compat import durations
from lictor.registry.errors import Refused
from lictor.registry.model.acl import AuthMethod, BindingRule
from lictor.registry.model.commands.acl import (
    DeleteAuthMethod,
    DeleteBindingRule,
    SetAuthMethod,
    SetBindingRule,
)
from lictor.registry.state import consul_owned
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.quota import growth
from lictor.registry.state.store import State, Transaction

from .tokens import MIN_TOKEN_TTL, is_replicated, max_ttl

TYPES: Final = ("jwt", "kubernetes")
BIND_TYPES: Final = ("service", "node", "role", "templated-policy")

_NAME: Final = re.compile(r"[A-Za-z0-9\-_]{1,128}")


@command(
    acl=management, growth=growth.of_auth_method, consul_owns=consul_owned.ACLS, timing="acl-other"
)
def set_method(tx: Transaction, command: SetAuthMethod) -> str:
    """Write the auth method and return its name.

    Raises:
        Refused: its name or configuration is invalid, or its type would change.
    """
    method, methods = command.method, tx.state.auth_methods
    old = methods.rows.get(method.name.lower())
    if old is not None:
        if method.type not in {"", old.type}:
            raise Refused(f'Type cannot change from "{old.type}"; create another auth method')
        method = msgspec.structs.replace(method, name=old.name, type=old.type)
    problem = _problem(method)
    if problem:
        raise Refused(problem)
    _check_life(method.max_token_ttl, max_ttl(command))
    if command.problem:
        raise Refused(command.problem)
    return tx.put(methods, method, anew=True).name


def _problem(method: AuthMethod) -> str:
    if not method.name:
        return "the auth method needs a Name"
    if not _NAME.fullmatch(method.name):
        return f"invalid Name \"{method.name}\": use up to 128 letters, digits, '-' and '_'"
    if method.type not in TYPES:
        return f'Type is "{method.type}"; use {" or ".join(TYPES)}'
    if method.token_locality not in {"", "local", "global"}:
        return f'TokenLocality is "{method.token_locality}"; use local or global'
    return ""


def _check_life(life: int, longest: int) -> None:
    for is_wrong, how, limit in (
        (life < MIN_TOKEN_TTL, "less", MIN_TOKEN_TTL),
        (life > longest, "more", longest),
    ):
        if life and is_wrong:
            raise Refused(
                f"MaxTokenTTL is {durations.format_ns(life)}, which is {how} than the limit of "
                f"{durations.format_ns(limit)}"
            )


def _deletion_weight(state: State, write: DeleteAuthMethod) -> int:
    method = state.auth_methods.rows.get(write.name.lower())
    if method is None:
        return 0
    rules = state.binding_rules.count("method", write.name.lower())
    return rules + 2 * state.tokens.count("method", method.name)


@command(
    acl=management,
    growth=None,
    consul_owns=consul_owned.ACLS,
    timing="acl-other",
    weight=_deletion_weight,
)
def delete_method(tx: Transaction, command: DeleteAuthMethod) -> bool:
    """Delete the auth method, its binding rules, and the tokens that it created."""
    state, key = tx.state, command.name.lower()
    old = tx.delete(state.auth_methods, key)
    if old is not None:
        for rule in list(state.binding_rules.by("method", key)):
            tx.delete(state.binding_rules, rule.id)
        for token in list(state.tokens.by("method", old.name)):
            if not is_replicated(state, token):  # of the primary's method of that name
                tx.delete(state.tokens, token.accessor_id)
    return True


@command(
    acl=management, growth=growth.of_binding_rule, consul_owns=consul_owned.ACLS, timing="acl-other"
)
def set_rule(tx: Transaction, command: SetBindingRule) -> str:
    """Write the binding rule and return its ID.

    Raises:
        Refused: it is invalid, its auth method is missing or would change, or the rule to update
        does not exist.
    """
    rule, rules = command.rule, tx.state.binding_rules
    if command.exists:
        old = rules.rows.get(rule.id)
        if old is None:
            raise Refused(f"there is no binding rule {rule.id} to update")
        if rule.auth_method not in {"", old.auth_method}:
            raise Refused(
                f'AuthMethod cannot change from "{old.auth_method}"; create another binding rule'
            )
        rule = msgspec.structs.replace(rule, auth_method=old.auth_method)
    if not rule.auth_method:
        raise Refused("the binding rule needs an AuthMethod")
    if rule.auth_method.lower() not in tx.state.auth_methods.rows:
        raise Refused(f'there is no auth method "{rule.auth_method}"; create it first')
    if wrong := _rule_problem(rule, binds_policy=command.binds_policy):
        raise Refused(wrong)
    if command.problem:
        raise Refused(command.problem)
    return tx.put(rules, rule, anew=True).id


def _rule_problem(rule: BindingRule, *, binds_policy: bool) -> str:
    if not rule.bind_type:
        return "the binding rule needs a BindType"
    if rule.bind_type not in BIND_TYPES and not (binds_policy and rule.bind_type == "policy"):
        return f'{phrases.UNKNOWN_BIND_TYPE} "{rule.bind_type}"'
    return "" if rule.bind_name else "the binding rule needs a BindName"


@command(acl=management, growth=None, consul_owns=consul_owned.ACLS, timing="acl-other")
def delete_rule(tx: Transaction, command: DeleteBindingRule) -> bool:
    """Delete the binding rule if it exists."""
    tx.delete(tx.state.binding_rules, command.id)
    return True
