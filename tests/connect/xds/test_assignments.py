"""EDS resources are encoded again only where their endpoints changed."""

from random import Random

from msgspec.structs import replace
from support.mesh.churn import churned, endpoints

from lictor.connect.xds import assignments
from lictor.connect.xds.compiler import Compiler
from lictor.connect.xds.resource import ENDPOINTS, Definition, Part
from lictor.connect.xds.resources.endpoints import assignment, endpoints_resource


def whole(cluster, listed):
    yield Definition(ENDPOINTS, assignment(cluster, listed))


def compiled(compiler, listed, build=endpoints_resource):
    compiler.update([Part("endpoints", build, ("db", listed))])
    return compiler.resources[ENDPOINTS]["db"]


def test_the_version_and_the_bytes_equal_those_of_the_whole_message():
    rng, compiler, listed = Random(1), Compiler(), ()
    for _ in range(60):
        assert compiled(compiler, listed) == compiled(Compiler(), listed, whole)
        listed = churned(rng, listed or endpoints(10))


def test_one_change_encodes_one_endpoint_for_all_clients(monkeypatch):
    compilers, listed = [Compiler() for _ in range(3)], endpoints(100)
    for compiler in compilers:
        compiled(compiler, listed)
    encoded, encode = [], assignments.serialize_endpoint
    monkeypatch.setattr(
        assignments, "serialize_endpoint", lambda it: encoded.append(it) or encode(it)
    )
    listed = (*listed[:50], replace(listed[50], weight=2), *listed[51:])
    first, *others = (compiled(compiler, listed) for compiler in compilers)
    assert len(encoded) == 1
    assert all(each is first for each in others)


def test_an_invalid_endpoint_leaves_the_last_valid_resource():
    compiler, listed = Compiler(), endpoints(3)
    valid = compiled(compiler, listed)
    assert compiled(compiler, (*listed, replace(listed[0], port=-1))) is valid
    assert compiler.unsupported
    assert compiled(compiler, listed[1:]) == compiled(Compiler(), listed[1:], whole)
    assert not compiler.unsupported
