"""Every key of Consul is implemented, refused by name, or warned about by name."""

import json
from pathlib import Path

import msgspec
import pytest

from lictor.registry.agent.definitions import from_file
from lictor.registry.config import InvalidConfig, definitions
from lictor.registry.config.schema import ListOf, MapOf, Shape
from lictor.registry.config.sources import FILE
from lictor.registry.model.definitions import CheckDefinition, ServiceDefinition

from ..config_builders import config, refusal, warned

SAMPLES = {
    "string": "x", "bool": True, "int": 7, "unsigned": 7, "float": 7.5, "duration": "7s",
    "strings": ["x"], "map": {"x": "y"}, "any": {"x": 1}, "objects": [{"x": 1}],
    "headers": {"x": ["y"]},
}  # fmt: skip


def consul_keys():
    for line in Path(__file__).with_name("consul_keys.txt").read_text().splitlines():
        if not line.startswith("#"):
            groups, _, names = line.partition(":")
            for group in groups.split():
                for name in names.split():
                    yield [*filter(None, group.split(".")), name]


def declaration(path):
    """The kind and the key of a path of a file."""
    kind, key = FILE, None
    for spelled in path:
        shape = kind.shape if isinstance(kind, ListOf) else kind
        name = shape.canonical(spelled)
        assert name is not None, f"{'.'.join(path)} is not declared"
        kind, key = shape.fields[name], shape.keys.get(name)
    return kind, key


def test_every_consul_key_is_implemented_ignored_or_refused():
    support_levels = []
    for path in consul_keys():
        kind, key = declaration(path)
        support_levels.append(key.support if key else "implemented")
        if support_levels[-1] == "implemented":
            continue
        value = SAMPLES[kind] if SAMPLES[kind] not in key.unless else False
        for name in reversed(path):
            value = {name: value}
        try:
            support, expected = "ignored", "\n".join(warned("server = true", json.dumps(value)))
        except InvalidConfig as error:
            support, expected = "refused", str(error)
        if path[-1] != "enable_mesh_gateway_wan_federation":  # it needs other settings too
            assert support == key.support, (path, expected)
        assert path[-1].replace(".", "_") in expected
    assert len(support_levels) > 500
    assert set(support_levels) == {"implemented", "refused", "ignored"}


def sample(kind):
    """A value with every implemented key below ``kind``; no value is a default."""
    match kind:
        case Shape():
            names = [name for name in kind.fields if name not in {*kind.keys, "token_file"}]
            return {
                name: False if name == "h2ping_use_tls" else sample(kind.fields[name])
                for name in names
            }
        case ListOf(shape):
            return [sample(shape)]
        case MapOf(shape):
            return {"x": sample(shape)}
    return SAMPLES[kind]


def dropped(given, kept, path=""):
    if isinstance(given, list):
        return dropped(given[0], kept[0], path)
    if not isinstance(given, dict):
        return []
    return [
        lost
        for name, value in given.items()
        for lost in (
            dropped(value, kept[name], f"{path}{name}.") if name in kept else [path + name]
        )
    ]


@pytest.mark.parametrize(
    ("shape", "rename", "struct"),
    [
        (definitions.SERVICE, definitions.service, ServiceDefinition),
        (definitions.CHECK, definitions.check, CheckDefinition),
    ],
)
def test_no_implemented_key_of_a_definition_is_dropped(shape, rename, struct):
    given = rename(sample(shape))
    assert dropped(given, msgspec.to_builtins(from_file(given, struct))) == []


def upstream(text):
    block = f'upstreams {{ destination_name = "db" local_bind_port = 1 {text} }}'
    return f'service {{ name = "a" connect {{ sidecar_service {{ proxy {{ {block} }} }} }} }}'


def test_an_upstream_in_a_peer_is_refused_and_not_taken_for_the_local_service():
    assert refusal(upstream('destination_peer = "east"')) == (
        '"services[0].connect.sidecar_service.proxy.upstreams[0].destination_peer" is not '
        "supported. Cluster peering is not built."
    )


@pytest.mark.parametrize(
    "text",
    [
        upstream('destination_peer = "" destination_partition = "default"'),
        "peering { enabled = false } auto_config { enabled = false } segments = []",
        "disable_update_check = true raft_protocol = 3 ports { grpc = 8502 }",
    ],
)
def test_a_no_op_value_is_accepted_without_a_warning(text):
    assert warned(text) == ()


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ('server_name = "a"', '"server_name"'),
        ("raft_boltdb { NoFreelistSync = true }", '"raft_boltdb.NoFreelistSync"'),
        ('snapshot_agent { aws_storage { s3_bucket = "b" } }', '"snapshot_agent.aws_storage"'),
        ('{"service": {"name": "a"}, "service": {"name": "b"}}', '"service" is given twice'),
        ('domain = "a"\ndomain = "b"', 'line 2, column 1: the key "domain" is given twice'),
    ],
)
def test_an_ignored_setting_is_named_in_a_warning(text, named):
    (warning,) = warned(text)
    assert named in warning


def test_white_space_around_a_service_name_is_pointed_out():
    assert "white space" in warned('service { name = "web " }')[0]


def test_a_warning_does_not_show_the_value():
    assert "hunter2" not in str(warned('cloud { client_secret = "hunter2" }'))


def test_verify_server_hostname_is_inherited_from_the_defaults():
    tls = config("tls { defaults { verify_server_hostname = true } }").tls
    assert tls.internal_rpc.verify_server_hostname


def test_the_deprecated_verify_incoming_does_not_apply_to_grpc():
    old = config("verify_incoming = true").tls
    assert (old.https.verify_incoming, old.grpc.verify_incoming) == (True, False)
    assert config("tls { defaults { verify_incoming = true } }").tls.grpc.verify_incoming
