"""What any release stored, and what the last one sent, decodes and encodes compatibly."""

from __future__ import annotations

import ast
import base64
import inspect
import json
import sys
from functools import cache
from typing import get_args

import msgspec
import msgspec.inspect as types
import pytest
from support.releases import RELEASED_FORMAT

from formats.agents import GOSSIP_KEY
from formats.samples import (
    FIXTURES,
    decoded,
    goals_met,
    goals_of,
    reachable,
    stored_samples,
    type_of,
)
from formats.values import describe, differences
from formats.wire_types import FORMATS, handshake_peer
from lictor.daemon.rpc_port import RAFT, RPC
from lictor.raft.messages import Message
from lictor.raft.transport.frames import CONTROL, decode_control, encode_control
from lictor.raft.transport.handshake import (
    ACCEPTS,
    OPENS,
    RAFT_VERSIONS,
    OutboundHandshake,
    Versions,
)
from lictor.registry.errors import PermissionDenied
from lictor.registry.model import format_version
from lictor.registry.model.commands.base import Command
from lictor.registry.model.operator.base import OperatorRequest
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.wrappers import At, Filtered, Near, WithToken
from lictor.registry.rpc import codec as rpc_codec
from lictor.registry.rpc import protocol as rpc_protocol
from lictor.registry.rpc import versions as rpc_versions
from lictor.registry.state.store import State

SAMPLES = stored_samples()
GROUPS = sorted({sample["format"].partition("/")[0] for sample in SAMPLES})
NEXT_FORMAT = RELEASED_FORMAT + 1
HOW_TO_ADD = "add fixtures with: PYTHONPATH=tests python -m formats.generate next"


def format_of(folder):
    """The format version of a release's folder, such as ``v10``."""
    return int(folder.removeprefix("v").partition("-")[0])


RELEASED_FORMATS = sorted({format_of(folder.name) for folder in FIXTURES.glob("v*/")})


def of_last_release(name):
    """The file ``name``, which only the folder of the last release has."""
    (path,) = FIXTURES.glob(f"v*/{name}")
    return json.loads(path.read_text())


def samples_of(group):
    return [sample for sample in SAMPLES if sample["format"].partition("/")[0] == group]


@cache
def wire_structs():
    kinds = (kind for name in FORMATS for kind in reachable(type_of(name)))
    return {kind.cls for kind in kinds if isinstance(kind, types.StructType)}


@pytest.mark.parametrize("group", GROUPS)
def test_released_bytes_decode_to_the_released_values(group):
    for sample in samples_of(group):
        found = describe(decoded(sample))
        assert list(differences(sample["value"], found, sample["format"])) == []


@pytest.mark.parametrize("group", GROUPS)
def test_a_release_reads_the_same_values_in_what_is_encoded_now(group):
    for sample in samples_of(group):
        format_ = FORMATS[sample["format"]]
        old, new = bytes.fromhex(sample["bytes"]), format_.encode(decoded(sample))
        body = format_.header_bytes
        assert new[4:body] == old[4:body]
        assert not body or int.from_bytes(new[:4]) == len(new) - 4
        before, now = format_.parse(old[body:]), format_.parse(new[body:])
        assert list(differences(before, now, sample["format"], longer_arrays=True)) == []


def test_every_format_type_field_and_enum_member_has_a_fixture():
    assert set(FORMATS) - {sample["format"] for sample in SAMPLES} == set(), HOW_TO_ADD
    met = {goal for each in SAMPLES for goal in goals_met(decoded(each), type_of(each["format"]))}
    expected = {goal for name in FORMATS for goal in goals_of(type_of(name))}
    assert expected - met == set(), HOW_TO_ADD


def command_goals(newest):
    """What the log entries of the format versions up to ``newest`` contain."""
    folders = {f"v{version}" for version in range(1, newest + 1)}
    samples = [each for each in samples_of("log-entry") if each["version"] in folders]
    return {goal for each in samples for goal in goals_met(decoded(each), type_of("log-entry"))}


def test_a_version_with_two_digits_has_the_commands_of_those_before_it():
    assert command_goals(1) < command_goals(9) <= command_goals(10)


@pytest.mark.parametrize("version", RELEASED_FORMATS)
def test_the_format_gate_knows_all_that_a_command_has_gained_since_a_version(version):
    old = command_goals(version)
    old_types = {kind for kind, _ in old}
    later = [added for since, added in format_version.ADDITIONS.items() if since > version]
    new_types = {name for added in later for name in added.types}
    new_fields = {
        f"{name}.{field}"
        for added in later
        for table in (added.fields, added.optional_fields)
        for name, fields in table.items()
        for field in fields
    }
    missing, too_many = set(), set()
    for struct in reachable(type_of("log-entry")):
        if not isinstance(struct, types.StructType) or struct.cls not in old_types:
            continue
        name = struct.cls.__name__
        too_many |= {name} & new_types
        for field in struct.fields:
            if (struct.cls, field.name) not in old:
                missing |= {f"{name}.{field.name}"} - new_fields
                continue
            too_many |= {f"{name}.{field.name}"} & new_fields
            options = getattr(field.type, "item_type", field.type)
            for option in getattr(options, "types", ()):
                if isinstance(option, types.StructType) and option.cls not in old_types:
                    missing |= {option.cls.__name__} - new_types
    assert not missing, f"add to row {NEXT_FORMAT} in registry/model/format_version.py: {missing}"
    assert not too_many


def test_each_table_declares_a_version_of_the_release_that_added_it():
    stored = {
        version: {each["format"] for each in stored_samples(f"v{version}")}
        for version in RELEASED_FORMATS
    }
    for table in State().tables:
        having = [version for version in stored if f"table/{table.name}" in stored[version]]
        first = min(having, default=NEXT_FORMAT)
        before = max((version for version in stored if version < first), default=0)
        assert before < table.since <= first, f"the table {table.name} needs since={first}"


def test_each_format_version_has_an_rpc_version_of_its_own():
    carried = [version for _, version in sorted(rpc_versions.FORMATS.items())]
    assert carried == sorted(carried)
    spoken = {
        each for each in format_version.ADDITIONS if each >= format_version.OLDEST_PEER_FORMAT
    }
    assert set(carried) == spoken, "see FORMATS in registry/rpc/versions.py"


(RELEASED_PROTOCOL,) = (
    each["versions"][1] for each in of_last_release("handshakes.json") if each["purpose"] == RPC
)
"""The newest RPC protocol version of the last release."""


def test_the_released_rpc_version_carries_the_format_of_its_release():
    assert rpc_versions.FORMATS[RELEASED_PROTOCOL] == RELEASED_FORMAT


def test_the_rpc_gate_knows_all_calls_that_the_last_release_lacks():
    def kinds(samples):
        return {
            kind for each in samples for kind, _ in goals_met(decoded(each), type_of("rpc-call"))
        }

    calls = samples_of("rpc-call")
    roots = (Question, OperatorRequest, *get_args(rpc_protocol.Call))
    gained = kinds(calls) - kinds(each for each in calls if each["version"] != "next")
    declared = {kind for kind, since in rpc_versions.SINCE.items() if since > RELEASED_PROTOCOL}
    new = {kind for kind in gained if isinstance(kind, type) and issubclass(kind, roots)}
    assert new == declared, "correct since_rpc, or ADDED in registry/rpc/versions.py"


@pytest.mark.parametrize("base", [Command, Question, OperatorRequest, Message])
def test_every_command_question_operator_request_and_raft_message_has_a_format(base):
    local = {At, Filtered, Near, WithToken}  # sent as fields of the call
    shipped = {kind for kind in base.__subclasses__() if kind.__module__.startswith("lictor.")}
    assert shipped - local - wire_structs() == set()


@cache
def literal_tags(module):
    """The tags that the classes of a module state as literals, by class name."""
    return {
        node.name: keyword.value.value
        for node in ast.parse(inspect.getsource(sys.modules[module])).body
        if isinstance(node, ast.ClassDef)
        for keyword in node.keywords
        if keyword.arg == "tag" and isinstance(keyword.value, ast.Constant)
    }


def test_no_wire_tag_comes_from_a_class_name():
    tags = {kind: kind.__struct_config__.tag for kind in wire_structs()}
    implicit = [
        kind
        for kind, tag in tags.items()
        if tag is not None and literal_tags(kind.__module__).get(kind.__name__) != tag
    ]
    assert implicit == []


def test_no_wire_type_refuses_the_fields_of_a_later_version():
    assert [kind for kind in wire_structs() if kind.__struct_config__.forbid_unknown_fields] == []


def test_released_errors_keep_their_tags_and_base_classes():
    outcome = FORMATS["rpc-outcome"]
    errors = of_last_release("errors.json")
    for tag, expected in errors.items():
        data = bytes.fromhex(expected["bytes"])
        error = rpc_codec.raised(outcome.decode(data))
        bases = [other for other in sorted(errors) if isinstance(error, rpc_codec.KINDS[other])]
        assert (bases, str(error)) == (expected["is"], "rpc error making call: the reason")
        sent = outcome.encode(rpc_codec.failed(rpc_codec.KINDS[tag]("the reason")))
        body = outcome.header_bytes
        assert outcome.parse(sent[body:]) == outcome.parse(data[body:])


def test_every_error_tag_is_known_to_the_last_release():
    assert set(rpc_codec.KINDS) <= set(of_last_release("errors.json"))


def test_an_error_without_a_tag_is_sent_as_its_nearest_base_class():
    class Later(PermissionDenied):
        pass

    assert rpc_codec.failed(Later("no")) == rpc_protocol.Failed(
        "PermissionDenied", "no", "permission-denied"
    )


@pytest.mark.parametrize("handshake", of_last_release("handshakes.json"))
def test_released_handshakes_still_authenticate(handshake):
    hello, challenge, proof, welcome = (
        decode_control(CONTROL, bytes.fromhex(handshake[name]))
        for name in ("hello", "challenge", "proof", "welcome")
    )
    peer = handshake_peer(handshake["purpose"], hello.cluster, base64.b64decode(GOSSIP_KEY))
    peer.versions = {RAFT: RAFT_VERSIONS, RPC: rpc_versions.VERSIONS}[handshake["purpose"]]
    assert peer.versions.common(Versions(*handshake["versions"])) == welcome.version
    assert handshake["preface"] in ("", rpc_codec.PREFACE.hex())

    opening = OutboundHandshake(peer, hello)
    assert encode_control(opening.answer(challenge)).hex() == handshake["proof"]
    assert opening.answer(welcome) is None
    assert peer.prove(ACCEPTS, hello, challenge.nonce) == challenge.proof
    assert peer.verifies(proof.proof, OPENS, hello, challenge.nonce)


def test_the_comparison_finds_renamed_reordered_and_changed_fields():
    def described(*names, values=(1, 2)):
        return describe(msgspec.defstruct("Any", names)(*values))

    old = described("a", "b")
    assert list(differences(old, described("a", "b", "c", values=(1, 2, 3)))) == []
    assert list(differences(old, described("a", "c"))) == [".b is missing"]
    assert len(list(differences(old, described("b", "a")))) == 2
    assert list(differences(old, described("a", "b", values=(True, 2)))) == [
        ".a is True instead of 1"
    ]
