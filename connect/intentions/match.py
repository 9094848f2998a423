"""Intention matching: whether one service may call another, and why.

Pure: rules in, a :class:`Verdict` out. The API, the CLI and proxies all call :func:`decide`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, Protocol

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
        """The requirement of the rule's entry, which also covers the sources that it omits."""

    @property
    def source_ns(self) -> str:
        """The source namespace; may be the wildcard if ``source`` is."""

    @property
    def destination_ns(self) -> str:
        """The destination namespace, likewise."""


@dataclass(frozen=True, slots=True)
class Access:
    """What one source may do at one destination. Both data planes enforce exactly this."""

    rule: Rule | None
    """The most specific intention for the call; ``None`` if there is none."""
    allows_rest: bool
    """Whether a request that none of ``permissions`` matches is allowed."""
    permissions: tuple[Permission, ...] = ()
    """The permissions of ``rule``, then those of wildcard intentions that restrict the rest."""
    jwt: tuple[JWTRequirement, ...] = ()
    """Required of every request."""
    rest_jwt: tuple[JWTRequirement, ...] = ()
    """Also required of a request that none of ``permissions`` matches."""
    rest_reason: str = ""
    """With ``permissions``: what decides on such a request, in words."""
    rest_denied_by: Rule | None = None
    """The wildcard intention that denies such a request, if that is the reason."""

    @property
    def allows_connections(self) -> bool:
        """Whether everything is allowed, so that no request needs to be seen."""
        return self.allows_rest and not (self.permissions or self.jwt)

    @property
    def allows_any(self) -> bool:
        """Whether some request could be allowed."""
        return self.allows_rest or any(each.action == "allow" for each in self.permissions)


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
    access: Access = Access(None, allows_rest=False)
    """All that the source may do at the destination."""
    matched: Permission | None = None
    """The deciding HTTP permission, of the rule or of a wildcard intention."""

    @property
    def requirements(self) -> tuple[JWTRequirement, ...]:
        """The JWT requirements that the request must meet to be allowed."""
        if self.matched is None:
            return self.access.jwt + self.access.rest_jwt
        return (*self.access.jwt, self.matched.jwt) if self.matched.jwt else self.access.jwt

    @property
    def reason(self) -> str:
        """The decision in words."""
        word = "allows" if self.allowed else "denies"
        if self.rule is None:
            if self.jwt_refusal:
                return f"no intention matches, and the entry requires a JWT: {self.jwt_refusal}"
            return f"no intention matches; the default policy {word} it"
        what = _ends(self.rule)
        if self.jwt_refusal:
            return f"{what} requires a JWT: {self.jwt_refusal}"
        if not self.rule.permissions:
            return f"{what} ({self.rule.action}, precedence {self.precedence})"
        if self.permission is not None:
            return f"{what} {word} it by its HTTP permission {self.permission + 1}"
        if self.blind:
            return f"{what} has HTTP permissions, which a connection alone cannot satisfy"
        if self.matched is not None:
            return f"{what} has no HTTP permission for it; one of a wildcard intention {word} it"
        return f"{what} has no HTTP permission for it; {self.access.rest_reason}"


def _ends(rule: Rule) -> str:
    return f"{source_of(rule)} => {destination_of(rule)}"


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


def ordered[RuleT: Rule](rules: Iterable[RuleT]) -> list[RuleT]:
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


def matching[RuleT: Rule](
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

    :func:`access_of` says which rules count. HTTP permissions deny a bare connection, and for a
    request the first matching one decides. ``index`` is the Raft index of ``rules``.

    What is allowed so far must then meet the JWT requirements of the entry and of the permission.
    ``jwt_refusal`` says why the request does not meet one; without it, none is met.
    """
    access = _access(rules, (source_ns, source), (destination_ns, destination), default_allow)
    return verdict_of(access, request, index, jwt_refusal)


def verdict_of(
    access: Access,
    request: Request | None,
    index: int,
    jwt_refusal: Callable[[JWTRequirement], str] | None,
) -> Verdict:
    """:func:`decide`, for a source whose ``access`` is known from an earlier verdict."""
    if not access.permissions or request is None:
        verdict = _l4_verdict(access, index)
    else:
        verdict = _by_permission(access, first_match(access.permissions, request), index)
    for requirement in verdict.requirements if verdict.allowed else ():
        if request is None:
            return replace(_without_jwt(verdict, "only an HTTP request can carry one"), blind=True)
        if why := jwt_refusal(requirement) if jwt_refusal else "no token was verified":
            return _without_jwt(verdict, why)
    return verdict


def access_of(applying: Sequence[Rule], with_jwt: Iterable[Rule], *, default_allow: bool) -> Access:
    """The access of one source, from the rules ``applying`` to its call, in evaluation order.

    The first rule decides. A request that none of its permissions matches is allowed only if the
    default policy allows, the list ends with a deny, and no wildcard intention denies the request.

    ``with_jwt`` has a rule of each entry for the destination that requires a JWT. A requirement
    applies unless a more specific entry decides.
    """
    rule = applying[0] if applying else None
    entries = {_destination_width(each): each.jwt for each in with_jwt if each.jwt}
    reach = _destination_width(rule) if rule else 2
    jwt = tuple(dict.fromkeys(each for width, each in entries.items() if width <= reach))
    if rule is None or not rule.permissions:
        return Access(rule, rule.action == "allow" if rule else default_allow, jwt=jwt)
    permissions = rule.permissions

    def closed(reason: str, wildcard: Rule | None = None) -> Access:
        return Access(rule, False, permissions, jwt, (), reason, wildcard)  # noqa: FBT003

    if not default_allow:
        return closed("the default policy denies it")
    for wildcard in applying[1:]:
        if not wildcard.permissions and wildcard.action != "allow":
            return closed(f"{_ends(wildcard)} denies it", wildcard)
    if permissions[-1].action == "allow":
        return closed("a list that ends with an allow denies all other requests")
    for wildcard in applying[1:]:
        permissions += wildcard.permissions or ()
        if permissions[-1].action == "allow":
            return closed(f"{_ends(wildcard)} denies it", wildcard)
    rest_jwt = tuple(each for each in entries.values() if each not in jwt)
    return Access(rule, True, permissions, jwt, rest_jwt, "the default policy allows it")  # noqa: FBT003


def _destination_width(rule: Rule) -> int:
    return _width(rule.destination, rule.destination_ns)


def for_source[RuleT: Rule](by_source: Mapping[str, Sequence[RuleT]], source: str) -> list[RuleT]:
    """The few rules of one entry, given by source, that :func:`decide` needs for ``source``.

    If none is for ``source``, any other one carries the entry's JWT requirement.
    """
    found = [rule for name in dict.fromkeys((source, WILDCARD)) for rule in by_source.get(name, ())]
    return found or [rule for rule in next(iter(by_source.values()), ()) if rule.jwt]


def jwt_providers(rules: Iterable[Rule]) -> list[str]:
    """The names of the JWT providers that ``rules`` refer to, ascending."""
    return sorted({name for rule in rules for name in providers_in(rule.jwt, rule.permissions)})


def providers_in(jwt: JWTRequirement | None, permissions: Iterable[Permission] | None) -> list[str]:
    """The names of the JWT providers in ``jwt`` and in ``permissions``."""
    requirements = (jwt, *(each.jwt for each in permissions or ()))
    return [provider.name for each in requirements if each for provider in each.providers]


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
    access = _access(rules, (DEFAULT_NS, source), (DEFAULT_NS, destination), default_allow)
    if not access.permissions:
        found = [_l4_verdict(access, index)]
    else:
        positions = possible_matches(access.permissions, seen)
        found = [_by_permission(access, position, index) for position in positions]
    return found + [
        _without_jwt(each, "flows do not record tokens")
        for each in found
        if each.allowed and each.requirements
    ]


def _access(
    rules: Iterable[Rule],
    source: tuple[str, str],
    destination: tuple[str, str],
    default_allow: bool,  # noqa: FBT001
) -> Access:
    """The access of a source to a destination, each given with its namespace."""
    namespace, name = destination
    among = matching(rules, by="destination", name=name, namespace=namespace)
    applying = [rule for rule in among if applies_to(rule, *source)]
    return access_of(applying, among, default_allow=default_allow)


def _l4_verdict(access: Access, index: int) -> Verdict:
    """The verdict without evaluating HTTP permissions."""
    rule = access.rule
    rank = _rank(rule) if rule else 0
    if access.permissions:
        return Verdict(False, rule, rank, index, layer=7, blind=True, access=access)  # noqa: FBT003
    return Verdict(access.allows_rest, rule, rank, index, access=access)


def _by_permission(access: Access, position: int | None, index: int) -> Verdict:
    """The verdict of the permission at ``position`` of ``access``; ``None`` if none matched."""
    rule = access.rule
    assert rule is not None
    if position is None:
        return Verdict(access.allows_rest, rule, _rank(rule), index, layer=7, access=access)
    matched = access.permissions[position]
    return Verdict(
        matched.action == "allow",
        rule,
        _rank(rule),
        index,
        permission=position if position < len(rule.permissions or ()) else None,
        layer=7,
        access=access,
        matched=matched,
    )
