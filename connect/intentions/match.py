"""Intention matching: whether one service may call another, and why.

Pure: rules in, a :class:`Verdict` out. The API, the CLI and proxies all call :func:`decide`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final, Protocol, TypeVar

from .jwt_config import JWTRequirement
from .path_patterns import Seen, possible_matches
from .permissions import Permission, Request, first_match

WILDCARD: Final = "*"
DEFAULT_NS: Final = "default"
"""The namespace of every service; rules for other namespaces match nothing."""


class Rule(Protocol):
    """The fields of an intention that matching needs."""

    @property
    def source(self) -> str:
        """A service name, or the wildcard."""

    @property
    def destination(self) -> str:
        """A service name, or the wildcard."""

    @property
    def action(self) -> str:
        """``allow`` or ``deny``; empty when only HTTP permissions decide."""

    @property
    def permissions(self) -> tuple[Permission, ...] | None:
        """HTTP permissions, in order; empty or ``None`` when ``action`` decides."""

    @property
    def jwt(self) -> JWTRequirement | None:
        """Required of every request that the rule allows."""

    @property
    def source_ns(self) -> str:
        """The source namespace; may be the wildcard if ``source`` is."""

    @property
    def destination_ns(self) -> str:
        """The destination namespace, likewise."""


RuleT = TypeVar("RuleT", bound=Rule)


@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether a connection or request is allowed, and which rule decided."""

    allowed: bool
    rule: Rule | None
    """``None`` if no rule matched and the default policy decided."""
    precedence: int
    """Of the deciding rule; 0 for the default."""
    index: int = 0
    """The Raft index at which the rules were read."""
    permission: int | None = None
    """The index of the deciding HTTP permission within the rule."""
    layer: int = 4
    """7 if the rule has HTTP permissions or requires a JWT."""
    blind: bool = False
    """Whether there was no request to match those against."""
    jwt_refusal: str = ""
    """Why a required JWT is not accepted, if that is what denies."""

    @property
    def reason(self) -> str:
        """The decision in words."""
        word = "allows" if self.allowed else "denies"
        if self.rule is None:
            return f"no intention matches; the default policy {word} it"
        what = f"{source_of(self.rule)} => {destination_of(self.rule)}"
        if self.jwt_refusal:
            return f"{what} requires a JWT: {self.jwt_refusal}"
        if not self.rule.permissions:
            return f"{what} ({self.rule.action}, precedence {self.precedence})"
        if self.permission is not None:
            return f"{what} {word} it by its HTTP permission {self.permission + 1}"
        if self.blind:
            return f"{what} has HTTP permissions, which a connection alone cannot satisfy"
        return f"{what} has no HTTP permission for it; the default policy {word} it"


def qualified(name: str, namespace: str) -> str:
    """``name``, with its namespace unless that is the default."""
    return name if namespace == DEFAULT_NS else f"{namespace}/{name}"


def source_of(rule: Rule) -> str:
    """The qualified source of ``rule``."""
    return qualified(rule.source, rule.source_ns)


def destination_of(rule: Rule) -> str:
    """The qualified destination of ``rule``."""
    return qualified(rule.destination, rule.destination_ns)


def precedence(
    source: str, destination: str, *, source_ns: str = DEFAULT_NS, destination_ns: str = DEFAULT_NS
) -> int:
    """The precedence of a rule, from 9 (most specific) to 1.

    Source: Consul's table, which ranks by destination first.
    """
    return 9 - 3 * _width(destination, destination_ns) - _width(source, source_ns)


def _width(name: str, namespace: str) -> int:
    """0 for one service, 1 for a whole namespace, 2 for everything."""
    return (name == WILDCARD) + (namespace == WILDCARD)


def ordered(rules: Iterable[RuleT]) -> list[RuleT]:
    """``rules`` in evaluation order: by precedence, then source, then destination."""
    return sorted(rules, key=sort_key)


def sort_key(rule: Rule) -> tuple[int, str, str, str, str]:
    """The sort key of :func:`ordered`."""
    return (-_rank(rule), rule.source_ns, rule.source, rule.destination_ns, rule.destination)


def _rank(rule: Rule) -> int:
    return precedence(
        rule.source,
        rule.destination,
        source_ns=rule.source_ns,
        destination_ns=rule.destination_ns,
    )


def matching(
    rules: Iterable[RuleT], *, by: str, name: str, namespace: str = DEFAULT_NS
) -> list[RuleT]:
    """The rules that apply to ``name`` as ``source`` or ``destination``, by precedence.

    Case-insensitive, like service lookups; :func:`decide` compares the source exactly.
    """
    names, namespaces = {name.lower(), WILDCARD}, {namespace.lower(), WILDCARD}
    if by == "source":
        return ordered(
            rule
            for rule in rules
            if rule.source.lower() in names and rule.source_ns.lower() in namespaces
        )
    return ordered(
        rule
        for rule in rules
        if rule.destination.lower() in names and rule.destination_ns.lower() in namespaces
    )


def applies_to(rule: Rule, namespace: str, source: str) -> bool:
    """Whether ``rule`` applies to ``source``, case-sensitively."""
    return rule.source in {source, WILDCARD} and rule.source_ns in {namespace, WILDCARD}


def decide(
    rules: Iterable[Rule],
    *,
    source: str,
    destination: str,
    default_allow: bool,
    request: Request | None = None,
    index: int = 0,
    source_ns: str = DEFAULT_NS,
    destination_ns: str = DEFAULT_NS,
    jwt_refusal: Callable[[JWTRequirement], str] | None = None,
) -> Verdict:
    """Authorize a connection, or ``request``, from ``source`` to ``destination``.

    One rule decides; rules are never merged. A rule with HTTP permissions denies a bare connection.
    For a request its first matching permission decides, or else the default policy, not the next
    rule. ``index`` is the Raft index of ``rules``.

    What is allowed so far must then meet the JWT requirements of the rule and of the permission.
    ``jwt_refusal`` says why the request does not meet one; without it, none is met.
    """
    rule = _deciding(rules, (source_ns, source), (destination_ns, destination))
    if rule is None or not rule.permissions or request is None:
        verdict = _l4_verdict(rule, default_allow, index)
    else:
        verdict = _by_permission(rule, first_match(rule.permissions, request), default_allow, index)
    for requirement in _required(verdict):
        if request is None:
            return replace(_without_jwt(verdict, "only an HTTP request can carry one"), blind=True)
        if why := jwt_refusal(requirement) if jwt_refusal else "no token was verified":
            return _without_jwt(verdict, why)
    return verdict


def jwt_providers(rules: Iterable[Rule]) -> list[str]:
    """The names of the JWT providers that ``rules`` refer to, ascending."""
    return sorted({name for rule in rules for name in providers_in(rule.jwt, rule.permissions)})


def providers_in(jwt: JWTRequirement | None, permissions: Iterable[Permission] | None) -> list[str]:
    """The names of the JWT providers in ``jwt`` and in ``permissions``."""
    requirements = (jwt, *(each.jwt for each in permissions or ()))
    return [provider.name for each in requirements if each for provider in each.providers]


def _required(verdict: Verdict) -> tuple[JWTRequirement, ...]:
    """The JWT requirements on which an allowing ``verdict`` depends."""
    rule, position = verdict.rule, verdict.permission
    if rule is None or not verdict.allowed:
        return ()
    own = None if position is None else (rule.permissions or ())[position].jwt
    return tuple(filter(None, (rule.jwt, own))) if rule.jwt or own else ()


def _without_jwt(verdict: Verdict, why: str) -> Verdict:
    return replace(verdict, allowed=False, layer=7, jwt_refusal=why)


def possible_verdicts(
    rules: Iterable[Rule],
    *,
    source: str,
    destination: str,
    default_allow: bool,
    seen: Seen,
    index: int = 0,
) -> list[Verdict]:
    """Every verdict that :func:`decide` could return for a request like ``seen``."""
    rule = _deciding(rules, (DEFAULT_NS, source), (DEFAULT_NS, destination))
    if rule is None or not rule.permissions:
        found = [_l4_verdict(rule, default_allow, index)]
    else:
        found = [
            _by_permission(rule, position, default_allow, index)
            for position in possible_matches(rule.permissions, seen)
        ]
    return found + [
        _without_jwt(each, "flows do not record tokens") for each in found if _required(each)
    ]


def _deciding(
    rules: Iterable[Rule], source: tuple[str, str], destination: tuple[str, str]
) -> Rule | None:
    """The first rule that matches the source and destination, each given with its namespace."""
    namespace, name = destination
    among = matching(rules, by="destination", name=name, namespace=namespace)
    return next((rule for rule in among if applies_to(rule, *source)), None)


def _l4_verdict(rule: Rule | None, default_allow: bool, index: int) -> Verdict:  # noqa: FBT001
    """The verdict without evaluating HTTP permissions."""
    if rule is None:
        return Verdict(default_allow, None, 0, index)
    rank = _rank(rule)
    if rule.permissions:
        return Verdict(allowed=False, rule=rule, precedence=rank, index=index, layer=7, blind=True)
    return Verdict(rule.action == "allow", rule, rank, index)


def _by_permission(
    rule: Rule,
    position: int | None,
    default_allow: bool,  # noqa: FBT001
    index: int,
) -> Verdict:
    """The verdict of the permission at index ``position``, or the default if none matched."""
    rank = _rank(rule)
    if position is None:
        return Verdict(default_allow, rule, rank, index, layer=7)
    allowed = (rule.permissions or ())[position].action == "allow"
    return Verdict(allowed, rule, rank, index, permission=position, layer=7)
