"""Resolves an ID, an ID prefix or a name to the full ID of an ACL object."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from lictor.client.core.response import Response
from lictor.client.errors import AgentError, Refused, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix

from .output import Object

ID_LENGTH: Final = 36
ANONYMOUS: Final = "00000000-0000-0000-0000-000000000002"
"""The anonymous token's accessor ID."""


@dataclass(frozen=True)
class ObjectKind:
    """A kind of ACL object, and the endpoint that lists it."""

    noun: str
    path: str
    key: str = "ID"
    short: str = ""
    """A shorter noun for errors about ID prefixes."""

    def by_id(self, agent: HTTPClient, start: str) -> str:
        """The full ID that begins with ``start``. Raises AgentError unless exactly one does."""
        if len(start) == ID_LENGTH:
            return start
        noun = self.short or self.noun
        with parsing_response():
            found = {one[self.key] for one in self._all(agent) if one[self.key].startswith(start)}
        if not found:
            raise AgentError(f'no {noun} has an ID that starts with "{start}"')
        if len(found) > 1:
            raise AgentError(f"more than one {noun} has an ID that starts so; give more characters")
        return str(found.pop())

    def by_name(self, agent: HTTPClient, name: str) -> str:
        """The ID of the object called ``name``. Raises AgentError if there is none."""
        with parsing_response():
            for one in self._all(agent):
                if one["Name"] == name:
                    return str(one["ID"])
        raise AgentError(f'no {self.noun} is named "{name}"')

    def chosen(self, agent: HTTPClient, identity: str, name: str = "") -> str:
        """The ID selected by ``-id`` or ``-name``. Raises Failure if there is no such object."""
        with error_prefix(f"Error finding the {self.noun}"):
            return self.by_id(agent, identity) if identity else self.by_name(agent, name)

    def links(
        self, agent: HTTPClient, ids: tuple[str, ...], names: tuple[str, ...]
    ) -> list[Object]:
        """Links by name, which the server resolves, and by ID. Raises Failure for a bad ID."""
        links: list[Object] = [{"Name": name} for name in names]
        for start in ids:
            # Consul's CLI omits the ID too, and leaves this space before the colon.
            with error_prefix(f"Error finding the {self.noun} "):
                links.append({"ID": self.by_id(agent, start)})
        return links

    def _all(self, agent: HTTPClient) -> list[Object]:
        return agent.get(self.path).decode(list[Object])


POLICY: Final = ObjectKind("policy", "/v1/acl/policies")
ROLE: Final = ObjectKind("role", "/v1/acl/roles")
TOKEN: Final = ObjectKind("token", "/v1/acl/tokens", key="AccessorID")
BINDING_RULE: Final = ObjectKind("binding rule", "/v1/acl/binding-rules", short="rule")


def find_token(agent: HTTPClient, identity: str) -> str:
    """The accessor ID selected by ``-id``. Raises Failure if there is no such token."""
    return ANONYMOUS if identity == "anonymous" else TOKEN.chosen(agent, identity)


def fetch(agent: HTTPClient, path: str, label: str, missing: str) -> Response:
    """GET one ACL object. Raises Failure, with the message ``missing`` for a 404."""
    try:
        return agent.get(path)
    except AgentError as error:
        absent = isinstance(error, Refused) and error.status == 404
        raise Failure(missing if absent else f"Error reading {label}: {error}") from error


def service_identities(texts: tuple[str, ...]) -> list[Object]:
    """Parse ``name`` or ``name:dc1,dc2``. Raises Failure for any other form."""
    found: list[Object] = []
    for text in texts:
        name, *rest = text.split(":")
        if len(rest) > 1:
            raise Failure(f'Error: -service-identity takes NAME or NAME:DC1,DC2, not "{text}"')
        identity: Object = {"ServiceName": name}
        if rest:
            identity["Datacenters"] = rest[0].split(",")
        found.append(identity)
    return found


def node_identities(texts: tuple[str, ...]) -> list[Object]:
    """Parse ``name:dc``. Raises Failure for any other form."""
    found: list[Object] = []
    for text in texts:
        name, *rest = text.split(":")
        if len(rest) != 1:
            raise Failure(f'Error: -node-identity takes NODE:DATACENTER, not "{text}"')
        found.append({"NodeName": name, "Datacenter": rest[0]})
    return found


def merged(old: list[Object] | None, new: list[Object], keys: tuple[str, ...]) -> list[Object]:
    """``old`` plus ``new``, whose items replace those that they match on any of ``keys``."""
    with parsing_response():
        result = list(old or ())
        for one in new:
            for at, had in enumerate(result):
                if any(key in one and one[key] == had.get(key) for key in keys):
                    result[at] = {key: had[key] for key in had if key != "Datacenters"} | one
                    break
            else:
                result.append(one)
    return result


def widened(old: list[Object] | None, new: list[Object]) -> list[Object]:
    """The service identities ``new``, each also valid wherever it is in ``old``."""
    result: list[Object] = []
    with parsing_response():
        for name in dict.fromkeys(one["ServiceName"] for one in new):
            same = (one for one in (*(old or ()), *new) if one["ServiceName"] == name)
            scopes = [one.get("Datacenters") or () for one in same]
            union = list(dict.fromkeys(each for scope in scopes for each in scope))
            result.append({"ServiceName": name} | ({"Datacenters": union} if all(scopes) else {}))
    return result
