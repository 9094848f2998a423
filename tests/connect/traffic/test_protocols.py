"""The comparison of the declared protocol with the observed one."""

import pytest

from lictor.connect.traffic.protocols import change_warning, compare


@pytest.mark.parametrize(
    ("declared", "weights", "sidecar", "problem", "correction"),
    [
        ("", {"http": 2}, "builtin", "undeclared", "http"),
        ("", {"http": 50, "other": 2}, "builtin", "undeclared", "http"),
        ("", {"grpc": 2, "http": 2}, "builtin", "undeclared", "grpc"),
        ("", {"grpc": 2, "http2": 6}, "builtin", "undeclared", "grpc"),
        ("", {"http2": 2}, "envoy", "undeclared", "http2"),
        ("", {"http": 1}, "builtin", "", ""),
        ("", {"other": 2, "http": 2}, "builtin", "", ""),
        ("", {"http": 9, "tls": 6}, "builtin", "", ""),
        ("", {"http": 9, "valid": 5}, "envoy", "", ""),
        ("", {}, "envoy", "unobserved", ""),
        ("tcp", {"http": 9}, "builtin", "", ""),
        ("tcp", {}, "envoy", "", ""),
        ("grpc", {"grpc": 2}, "builtin", "needs-envoy", ""),
        ("grpc", {"valid": 9, "http2": 20}, "envoy", "", ""),
        ("grpc", {"http": 9}, "envoy", "mismatch", "http"),
        ("grpc", {"other": 9}, "builtin", "suspected", "tcp"),
        ("http", {"http2": 2}, "builtin", "mismatch", "grpc"),
        ("http", {"other": 2, "valid": 1}, "envoy", "mismatch", "tcp"),
        ("http", {"tls": 2}, "builtin", "mismatch", "tcp"),
        ("http", {"server-first": 2}, "builtin", "mismatch", "tcp"),
        ("http", {"other": 1}, "builtin", "", ""),
        ("http", {"other": 3, "valid": 3}, "builtin", "", ""),
        ("http", {"silent": 3}, "builtin", "suspected", "tcp"),
        ("http", {"silent": 2}, "builtin", "", ""),
        ("http", {"silent": 20, "valid": 1}, "builtin", "", ""),
    ],
)
def test_a_problem_comes_with_its_correction(declared, weights, sidecar, problem, correction):
    found = compare("db", declared, weights, {sidecar})
    assert (found.problem, found.command.rpartition(" ")[2]) == (problem, correction)
    assert found.command in found.fix


@pytest.mark.parametrize(
    ("declared", "weights", "protocol", "warns"),
    [
        ("", {"other": 1}, "http", True),
        ("tcp", {}, "http", True),
        ("grpc", {"valid": 1}, "http", True),
        ("", {"http": 1}, "http", False),
        ("grpc", {}, "http2", False),
        ("http", {"http2": 2}, "grpc", False),
        ("http", {"valid": 1}, "", False),
    ],
)
def test_a_change_warns_unless_the_traffic_fits_it(declared, weights, protocol, warns):
    assert bool(change_warning(compare("db", declared, weights, ()), protocol)) == warns
