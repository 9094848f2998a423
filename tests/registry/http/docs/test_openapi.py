"""The OpenAPI document agrees with the route table."""

import json
import re
from pathlib import Path

import msgspec
import pytest
from support.memory_server import MemoryAgent

from lictor.registry.compat import unsupported
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.docs import openapi
from lictor.registry.http.docs.openapi import document, parameters
from lictor.registry.http.docs.schemas import Schemas
from lictor.registry.http.routing.parameters import UNLISTED
from lictor.registry.http.routing.routes import Router
from lictor.registry.model.records import Node

ROWS = Router(GROUPS).rows
DOCUMENT = document(ROWS, version="1")
PARAMETERS = {name for row in ROWS for name in parameters(row)} | {"pretty"}
DECLARED = {*PARAMETERS, *UNLISTED, *unsupported.PARAMETERS}


def test_every_described_parameter_is_used():
    assert {name for group in GROUPS for name in group.parameters} == PARAMETERS


def test_no_parameter_that_a_handler_reads_is_left_out():
    read = set()
    for module in Path(openapi.__file__).parents[1].rglob("*.py"):
        text = module.read_text()
        read |= set(re.findall(r'(?:query\.(?:get|all|any)|flag|number)\("([\w-]+)"', text))
        read |= set(re.findall(r'"([\w-]+)" (?:not )?in (?:request\.)?query', text))
    assert len(read) > 40
    assert read <= DECLARED


def test_every_go_client_parameter_is_accounted_for():
    sent = """
        acquire address authmethod by cached cas compile-dc connect consistent datacenter dc
        destination enable expanded filter flags format global hash id index keys local-only
        logjson loglevel merge-central-config name near node node-meta note ns partition passing
        peer policy prune reason recurse relay-factor release replace-existing-checks role
        sameness-group seconds segment separator service servicename source source-type stale tag
        token wait wan
    """
    assert set(sent.split()) <= DECLARED


def operations():
    for path, methods in DOCUMENT["paths"].items():
        for method, operation in methods.items():
            yield path, method, operation


def test_every_operation_has_a_name_of_its_own_and_its_path_parameters():
    names = [operation["operationId"] for _, _, operation in operations()]
    assert len(names) == len(set(names)) == len(ROWS)
    for path, _, operation in operations():
        given = {one["name"] for one in operation["parameters"] if one["in"] == "path"}
        assert given == set(re.findall(r"{(\w+)}", path))


@pytest.mark.slow
def test_the_document_is_valid_openapi():
    import schemathesis

    schemathesis.openapi.from_dict(DOCUMENT).validate()


def test_two_classes_cannot_share_a_schema_name():
    schemas = Schemas([msgspec.defstruct("Node", [("name", str)])])
    with pytest.raises(TypeError, match="different names"):
        schemas.of(Node)


def test_every_schema_reference_resolves():
    text = json.dumps(DOCUMENT)
    expected = set(re.findall(r'"#/components/schemas/(\w+)"', text))
    assert expected == set(DOCUMENT["components"]["schemas"])
    assert {"RegisterBody", "ServiceDefinition", "QueryBody"} <= expected


@pytest.mark.parametrize(
    ("method", "path", "names"),
    [
        ("get", "/v1/catalog/nodes", {"filter", "limit", "after", "index", "wait", "dc", "near"}),
        ("get", "/v1/kv/{key}", {"recurse", "keys", "raw", "index", "stale"}),
        ("get", "/v1/config/{entry}", {"filter", "limit", "after"}),
        ("put", "/v1/kv/{key}", {"cas", "acquire", "release", "flags"}),
    ],
)
def test_some_parameters(method, path, names):
    operation = DOCUMENT["paths"][path][method]
    assert names <= {one["name"] for one in operation["parameters"]}


def test_routes_whose_handler_waits_are_marked_blocking():
    for path in ("/v1/event/list", "/v1/agent/connect/ca/leaf/{service}"):
        operation = DOCUMENT["paths"][path]["get"]
        assert operation["x-blocking"]
        assert {"index", "wait"} <= {one["name"] for one in operation["parameters"]}


def test_a_list_names_what_a_filter_selects_by():
    selectors = DOCUMENT["paths"]["/v1/health/service/{service}"]["get"]["x-filter-selectors"]
    assert {"Node.Meta", "Service.TaggedAddresses.Port", "Checks.Status"} <= set(selectors)


async def test_the_agent_serves_the_openapi_document():
    async with MemoryAgent() as agent:
        shown = json.loads((await agent.get("/v1/lictor/openapi.json")).body)
    assert shown["openapi"] == "3.1.0"
    assert set(shown["paths"]) == set(DOCUMENT["paths"])
