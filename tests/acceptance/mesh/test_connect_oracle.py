"""The mesh beside a real Consul: its authority, who may connect, sidecars."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest
from cryptography import x509
from support.agent_pair import has_root, sides
from support.cases.http_cases_connect import STORIES
from support.differential import Story, differences
from support.processes import MESH, Agent

pytestmark = pytest.mark.slow

ours, theirs = sides(MESH, ready=has_root)


@pytest.mark.parametrize("story", STORIES, ids=lambda story: story.name)
def test_answers_as_consul_does(story: Story, ours: Agent, theirs: Agent) -> None:
    found = differences(story, ours.url, theirs.url)
    assert not found, "\n".join(found)


MASKS = [
    (re.compile(r"(?<=Serial Number: ).*"), "<serial>"),
    (re.compile(r"pri-[0-9a-z]+"), "pri-<label>"),
    (re.compile(r"[0-9a-f]{8}-[0-9a-f-]{27}"), "<cluster id>"),
    (re.compile(r"[0-9a-f]{8}(?=\.consul)"), "<cluster>"),
    (re.compile(r"(Not (Before|After ?) ?): .*"), r"\1: <instant>"),
    (re.compile(r"([0-9A-Fa-f]{2}:){8,}[0-9A-Fa-f:\s]*"), "<bytes>\n"),
    # Consul gives these usages to elliptic keys too, which RFC 8813 forbids
    (re.compile("Key Encipherment, Data Encipherment, "), ""),
]


def described(pem: str) -> str:
    """What openssl says of a certificate, without what each authority makes up."""
    output = subprocess.run(
        ["openssl", "x509", "-noout", "-text"], input=pem, capture_output=True, text=True,
        check=True, timeout=20,
    ).stdout  # fmt: skip
    for pattern, replacement in MASKS:
        output = pattern.sub(replacement, output)
    return output


def encoding(pem: str) -> list[str]:
    """The tags of a certificate's DER, in order, with object identifiers and without values."""
    output = subprocess.run(
        ["openssl", "asn1parse"], input=pem, capture_output=True, text=True, check=True, timeout=20
    ).stdout
    lines = [line.split(":", 1)[1] for line in output.splitlines()]
    return [
        re.sub(r"l= *\d+", "", line) if ":OBJECT" in line or "OBJECT" in line
        else re.sub(r"l= *\d+|(?<=prim: )(\w+( \w+)?).*", r"\1", line)
        for line in lines
    ]  # fmt: skip


def lifetime(pem: str) -> float:
    """Seconds from the first to the last moment of a certificate."""
    certificate = x509.load_pem_x509_certificate(pem.encode())
    return (certificate.not_valid_after_utc - certificate.not_valid_before_utc).total_seconds()


def leaf_of(agent: Agent, service: str) -> str:
    return str(agent.get(f"/v1/agent/connect/ca/leaf/{service}")["CertPEM"])


def root_of(agent: Agent) -> str:
    roots = agent.get("/v1/connect/ca/roots")
    return str(next(root["RootCert"] for root in roots["Roots"] if root["Active"]))


@pytest.mark.needs_openssl
def test_a_root_is_built_as_consuls(ours: Agent, theirs: Agent) -> None:
    assert described(root_of(ours)) == described(root_of(theirs))
    assert encoding(root_of(ours)) == encoding(root_of(theirs))
    assert lifetime(root_of(ours)) == lifetime(root_of(theirs)) + 3600  # for clocks


@pytest.mark.parametrize("service", ["web", "Some_Service.x", "a" * 90])
@pytest.mark.needs_openssl
def test_a_leaf_is_built_as_consuls(service: str, ours: Agent, theirs: Agent) -> None:
    left, right = leaf_of(ours, service), leaf_of(theirs, service)
    assert described(left) == described(right)
    first = "-----END CERTIFICATE-----"
    assert encoding(left.partition(first)[0] + first) == encoding(right.partition(first)[0] + first)
    assert lifetime(left) - 3600 == lifetime(right) - 60 == 72 * 3600 - 60  # from the signing


@pytest.mark.needs_openssl
def test_openssl_verifies_our_leaf(ours: Agent, tmp_path: Path) -> None:
    trusted, leaf = tmp_path / "roots.pem", tmp_path / "leaf.pem"
    trusted.write_text(ours.request("GET", "/v1/connect/ca/roots?pem=true").text)
    leaf.write_text(leaf_of(ours, "verified"))
    subprocess.run(["openssl", "verify", "-CAfile", trusted, leaf], check=True, timeout=20)
