"""``lictor acl templated-policy``, and the parsing of templated policies in flags and files."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

import msgspec

from lictor.cli.api.settings import Http
from lictor.cli.commands.base import Group
from lictor.cli.console.documents import as_json, parse_either
from lictor.cli.console.flags import BOOL, TEXT, VALUE, flag
from lictor.cli.console.formats import format_flag, read_text_file
from lictor.client.http.blocking import HTTPClient
from lictor.process.errors import Failure, error_prefix

from . import output
from .group import acl
from .output import Object, show

group: Final = Group(
    "templated-policy",
    parent=acl,
    summary="Inspect templated policies",
    help="""
    A templated policy is a built-in set of rules that may take a name. Tokens and
    roles get one with -templated-policy and -var.

    $ lictor acl templated-policy list
    $ lictor acl templated-policy preview -name=builtin/service -var=name:web
    """,
)


@group.command("list", http=Http.SERVER, summary="List all templated policies")
@format_flag
def list_(agent: HTTPClient, format: str) -> None:
    """Lists the names of all templated policies.

    $ lictor acl templated-policy list
    """
    with error_prefix("Error listing the templated policies"):
        answer = agent.get("/v1/acl/templated-policies")
    show(answer, format, output.templates)


@group.command("read", http=Http.SERVER, summary="Show a templated policy")
@flag("-name", TEXT, "The name of the templated policy.", default="")
@flag("-meta", BOOL, "Also show the schema of its variables and its rules.")
@format_flag
def read(agent: HTTPClient, name: str, meta: bool, format: str) -> None:
    """Prints a templated policy.

    $ lictor acl templated-policy read -name=builtin/service
    """
    if not name:
        raise Failure("Error: -name is required")
    with error_prefix(f'Error reading templated policy "{name}"'):
        answer = agent.get(f"/v1/acl/templated-policy/name/{name}")
    show(answer, format, partial(output.template, meta=meta))


@group.command("preview", http=Http.SERVER, summary="Show the rules of a templated policy")
@flag("-name", TEXT, "The name of the templated policy.", default="")
@flag("-file", TEXT, "A JSON or HCL file with one templated policy.", default="")
@flag("-var", VALUE, "A variable, as name:value.", multiple=True)
@format_flag
def preview(
    agent: HTTPClient,
    name: str,
    file: str,
    var: tuple[str, ...],
    format: str,
) -> None:
    """Prints the policy that a templated policy renders to.

    $ lictor acl templated-policy preview -name=builtin/service -var=name:web
    """
    policies = templated_policies(name, file, var)
    if len(policies) != 1:
        raise Failure("Error: a preview needs one templated policy, from -name or from -file")
    path = f"/v1/acl/templated-policy/preview/{policies[0]['TemplateName']}"
    with error_prefix("Error rendering the templated policy"):
        answer = agent.post(path, body=policies[0].get("TemplateVariables", {}))
    show(answer, format, output.policy)


def templated_policies(name: str, path: str, variables: Iterable[str]) -> list[Object]:
    """The templated policy ``name`` with its ``-var`` flags, and those in the file ``path``.

    Raises:
        Failure: a variable or the file is malformed.
    """
    values = template_variables(variables, "-var", ":")
    if values and not name:
        raise Failure("-var needs the name of a templated policy")
    return ([_policy(name, values)] if name else []) + (_from_file(path) if path else [])


def template_variables(texts: Iterable[str], flag_name: str, separator: str) -> Object:
    """Parse ``name<separator>value``. Raises Failure for any other form or variable."""
    found: Object = {}
    for text in texts:
        key, has_value, value = text.partition(separator)
        if not has_value or key.lower() != "name":
            raise Failure(f'Error: {flag_name} takes name{separator}VALUE, not "{text}"')
        if found:
            raise Failure(f"Error: {flag_name} is repeated, but a template takes one name")
        found["Name"] = value
    return found


def _policy(name: str, values: Object) -> Object:
    return {"TemplateName": name} | ({"TemplateVariables": values} if values else {})


class _Variables(msgspec.Struct):
    name: str


_Uses = dict[str, list[_Variables]]


def _from_file(path: str) -> list[Object]:
    """Read a map from template names to lists of variables, in ``TemplatedPolicy`` or bare."""
    text = read_text_file(path, failing="Error reading the templated policies")
    try:
        parsed = parse_either(text)
        is_wrapped = "TemplatedPolicy" in parsed
        document = as_json(parsed, dict[str, list[_Uses]] if is_wrapped else _Uses)
    except ValueError as error:
        raise Failure(f"Error in {path}: {error}") from error
    found = []
    for block in _objects(path, "TemplatedPolicy", document.get("TemplatedPolicy", document)):
        for name, uses in block.items():
            found += [_policy(name, values) for values in _objects(path, name, uses)]
    if not found:
        raise Failure(f"{path} has no templated policy")
    return found


def _objects(path: str, name: str, value: object) -> list[Object]:
    given = value if isinstance(value, list) else [value]
    found: list[Object] = [each for each in given if isinstance(each, dict)]
    if len(found) != len(given):
        raise Failure(f'Error in {path}: "{name}" takes objects in a list')
    return found or [{}]
