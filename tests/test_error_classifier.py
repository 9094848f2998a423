"""Error codes on the wire, their derivation from Consul's texts, and that only codes decide."""

import json
import pickle
import re
from pathlib import Path

import msgspec
import pytest

import lictor.client as lc
from lictor.client.errors import refusal
from lictor.error_classifier import code_of_response
from lictor.error_codes import DENIALS, ErrorCode
from lictor.registry import errors
from lictor.registry.http.routing.errors import StatusError, status_of
from lictor.registry.rpc import codec
from lictor.registry.rpc.protocol import Failed

SOURCE = Path(__file__).resolve().parents[1] / "src" / "lictor"
RPC = "rpc error making call: "
LACKS = "Permission denied: token with AccessorID 'a' lacks permission 'key:read' on "


def received(failure):
    return codec.raised(codec.decode_outcome(msgspec.msgpack.encode(failure)))


def failed_operations(*reasons):
    return json.dumps({"Errors": [{"OpIndex": at, "What": it} for at, it in enumerate(reasons)]})


def test_every_code_survives_two_hops_whatever_the_text():
    for code in ErrorCode:
        error = errors.Refused("No cluster leader", code=code)
        assert received(codec.failed(received(codec.failed(error)))).code is code


def test_a_failure_with_an_unknown_code_gets_that_of_its_kind():
    assert received(Failed("Refused", "No cluster leader", "of-a-later-release")).code == "refused"


@pytest.mark.parametrize(
    ("signal", "sent_as"),
    [(errors.MustWait("a"), errors.NoLeader), (errors.ReadElsewhere("a"), errors.Overloaded)],
)
def test_a_read_signal_is_sent_as_a_failure_but_not_caught_as_one(signal, sent_as):
    assert not isinstance(signal, sent_as)
    assert codec.failed(signal) == codec.failed(sent_as("a"))
    assert status_of(signal) == status_of(sent_as("a"))


def test_a_reworded_error_keeps_its_code_and_status():
    error = StatusError(401, "a", code=ErrorCode.ACL_DISABLED)
    copy = error.reworded("b")
    assert (str(error), str(copy), copy.code, status_of(copy)) == ("a", "b", "acl-disabled", 401)


@pytest.mark.parametrize(
    ("status", "body", "code"),
    [
        (403, f"{RPC}{RPC}Permission denied", "permission-denied"),
        (403, "token does not exist: ACL not found\n", "acl-not-found"),
        (403, "<html>Forbidden</html>", "forbidden"),
        (500, f'{RPC}invalid session "a"', "invalid-session"),
        (500, f"{RPC}EOF", "unavailable"),
        (500, 'CheckID "a" does not have associated TTL', "unknown-check"),
        (409, failed_operations("a, index is stale", "Permission denied"), "permission-denied"),
        (409, failed_operations(LACKS)[:-10], "permission-denied"),
        (409, failed_operations('key "a", current modify index 7 != 1'), "stale-index"),
        (409, "something else", "conflict"),
        # A user's text decides nothing.
        (403, f'{LACKS}"a: ACL not found"', "permission-denied"),
        (403, f'{LACKS}"acl.down_policy"', "permission-denied"),
        (500, "invalid config entry kind: No cluster leader", "unknown-entry-kind"),
        (500, 'no service "a": No path to datacenter"', "failed"),
        (500, 'no service "timeout"', "failed"),
        (400, "bad status: ACL not found", "invalid-request"),
        (409, failed_operations('key ""What":"Permission denied" doesn\'t exist'), "not-found"),
    ],
)
def test_a_response_without_a_code_gets_one_from_its_text(status, body, code):
    assert code_of_response(status, body, {}) == code


def test_the_client_chooses_its_error_by_the_header_and_keeps_the_code_when_pickled():
    error = refusal(500, "any words", {"x-lictor-error": "no-servers"})
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), copy.code) == (lc.NoLeader, lc.ErrorCode.NO_SERVERS)
    for sent in ("refused", "of-a-later-release"):
        assert type(refusal(500, "No cluster leader", {"x-lictor-error": sent})) is lc.Refused


def sources(pattern):
    for folder in (path.parent for path in SOURCE.glob("*/__init__.py")):
        for path in folder.rglob(pattern):
            yield path.relative_to(SOURCE).as_posix(), path.read_text(encoding="utf-8")


_ERROR = r"(?:error|failure|refusal|refused|denial|cause)"
_TEXT = rf"(?:str\({_ERROR}\)|\b{_ERROR}\.(?:body|message)\b)(?:\.lower\(\))?"
SEARCH = re.compile(
    rf" in {_TEXT}"
    rf"|{_TEXT}(?:\.(?:starts[wW]ith|ends[wW]ith|includes)\(| [=!]==? (?!str))"
    rf"|\.(?:search|match|fullmatch|test)\({_TEXT}"
    r"|phrases\.\w+ (?:not )?in |with\(phrases\."
)
READ_A_TEXT = {
    "registry/compat/error_text.py",  # of asyncio
    "registry/snapshots/archive.py",  # of zlib and msgspec
    "registry/server/ca/vault.py",  # of Vault, which sends no code
    "registry/limits/rate_limits.py",  # the seconds for Retry-After
    "cli/commands/install/readiness.py",  # of the ready route, whose reasons have no codes
}


def test_only_the_classifier_searches_the_text_of_an_error():
    found = [
        f"{name}: {line.strip()}"
        for name, text in (*sources("*.py"), *sources("*.js"))
        if name not in READ_A_TEXT
        for line in text.splitlines()
        if SEARCH.search(line)
    ]
    assert found == [], "decide by error.code"


@pytest.mark.parametrize(
    "line",
    [
        'if "older" in str(error):',
        'refused.body.startswith("a")',
        "str(error) == NAMELESS",
        "phrases.NO_PATH not in reason",
        'error.message.includes("a")',
    ],
)
def test_the_search_for_decisions_by_wording_finds_them(line):
    assert SEARCH.search(line)


def test_the_ui_knows_every_denial_and_names_only_declared_codes():
    scripts = "".join(text for _, text in sources("*.js"))
    assert set(re.findall(r'error\.code === "([^"]+)"', scripts)) <= set(ErrorCode)
    assert json.dumps(sorted(DENIALS)) in scripts
