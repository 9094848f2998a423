"""Auth methods, binding rules, and logging in by a JWT."""

from __future__ import annotations

import time
from typing import Any

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from support.cases.acl_cases import MISSING, acl_request, story_of
from support.differential import Step

KEY = ec.generate_private_key(ec.SECP256R1())
OTHER_KEY = ec.generate_private_key(ec.SECP256R1())
PEM = (
    KEY.public_key()
    .public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    .decode()
)
NOW = int(time.time())

SETTINGS: dict[str, Any] = {
    "JWTValidationPubKeys": [PEM],
    "BoundIssuer": "me",
    "ClaimMappings": {"sub": "name", "n": "n", "/deep/er": "deep", "http://x/y": "odd"},
    "ListClaimMappings": {"groups": "groups"},
}


def method(name: str = "j", **changes: Any) -> dict[str, Any]:
    """An auth method; members of its settings begin with a capital letter."""
    settings = {key[3:]: value for key, value in changes.items() if key.startswith("In_")}
    others = {key: value for key, value in changes.items() if not key.startswith("In_")}
    return {"Name": name, "Type": "jwt", "Config": {**SETTINGS, **settings}, **others}


def rule(**changes: Any) -> dict[str, Any]:
    """A binding rule."""
    return {"AuthMethod": "j", "BindType": "service", "BindName": "x-${value.name}", **changes}


def proof(*, key: Any = KEY, algorithm: str = "ES256", **claims: Any) -> str:
    """A JWT."""
    signer = None if key is None else jwt.Key.load(key, algorithm)
    return jwt.encode({"iss": "me", "sub": "web", **claims}, signer, algorithm=algorithm)


def whole(**claims: Any) -> str:
    """One that says from when until when it holds."""
    return proof(**{"iat": NOW, "exp": NOW + 1000, **claims})


def login(bearer_token: str, by: str = "j", keep: str = "", **more: Any) -> Step:
    """A login, for which no token is needed."""
    body = {"AuthMethod": by, "BearerToken": bearer_token, **more}
    return acl_request("POST", "login", body, keep, token="")


STORIES = [
    story_of(
        "auth-methods",
        ("GET", "auth-methods"),
        *(
            ("PUT", "auth-method", body)
            for body in (
                b"",
                b"{",
                {},
                {"Name": "j"},
                {"Name": "a b", "Type": "jwt"},
                {"Type": "jwt"},
                {"Name": "j", "Type": "oidc"},
                {"Name": "j", "Type": "jwt"},
                {"Name": "j", "Type": "kubernetes"},
                {"Name": "j", "Type": "kubernetes", "Config": {"Host": "https://127.0.0.1:1"}},
                {"Name": "j", "Type": "kubernetes", "Config": {"Host": "x", "CACert": "x"}},
                method(Bogus=1),
                method(Namespace="x"),
                method(MaxTokenTTL="10s"),
                method(MaxTokenTTL="59s"),
                method(MaxTokenTTL="x"),
                method(TokenLocality="x"),
                method(In_Bogus=1, In_Abc=2, In_ClaimMappings="x"),
                method(In_JWTValidationPubKeys=[PEM, "x"]),
                method(In_JWTValidationPubKeys="x"),
                method(In_JWKSURL="http://127.0.0.1:1"),
                method(In_JWTSupportedAlgs=["HS256"]),
                method(In_ExpirationLeeway="1s"),
                method(In_BoundAudiences="x"),
                method(DisplayName="D", Description="d", MaxTokenTTL="5m", TokenLocality="local"),
            )
        ),
        ("GET", "auth-methods"),
        ("GET", "auth-method/J"),
        ("GET", "auth-method/"),
        ("GET", "auth-method/nope"),
        ("PUT", "auth-method/j", method(Type="kubernetes")),
        ("PUT", "auth-method/j", {"Config": SETTINGS}),
        ("PUT", "auth-method/j", method("k")),
        ("PUT", "auth-method/", method(TokenLocality="global", MaxTokenTTL="5m")),
        ("DELETE", "auth-method/j"),
        ("DELETE", "auth-method/j"),
        ("DELETE", "auth-method/"),
    ),
    story_of(
        "binding-rules",
        ("GET", "binding-rules"),
        ("PUT", "auth-method", method()),
        *(
            ("PUT", "binding-rule", body)
            for body in (
                b"",
                b"{",
                {},
                {"AuthMethod": "nope"},
                rule(AuthMethod="nope"),
                rule(BindType="zz"),
                rule(BindName=""),
                rule(BindName="a b"),
                rule(BindName="x-${value.nope}"),
                rule(BindName="${value.name"),
                rule(BindName="${list.groups}"),
                rule(Selector="bogus==x"),
                rule(Selector="bogus"),
                rule(ID=MISSING),
                rule(Bogus=1),
            )
        ),
        ("PUT", "binding-rule", rule(Selector="value.nope==x", Description="d"), "rule"),
        ("GET", "binding-rule/{rule}"),
        ("GET", "binding-rules?authmethod=j"),
        ("GET", "binding-rules?authmethod=nope"),
        ("PUT", "binding-rule/{rule}", rule(AuthMethod="nope")),
        ("PUT", "binding-rule/{rule}", {"Description": "x"}),
        ("PUT", "binding-rule/{rule}", rule(AuthMethod="", Description="x")),
        ("PUT", "binding-rule/{rule}", rule(ID=MISSING)),
        ("PUT", f"binding-rule/{MISSING}", rule()),
        ("PUT", "binding-rule/zz", rule()),
        ("GET", "binding-rule/"),
        ("GET", "binding-rule/zz"),
        ("GET", f"binding-rule/{MISSING}"),
        ("DELETE", "binding-rule/zz"),
        ("DELETE", f"binding-rule/{MISSING}"),
        ("DELETE", "auth-method/j"),
        ("GET", "binding-rule/{rule}"),
    ),
    story_of(
        "login",
        ("PUT", "auth-method", method(MaxTokenTTL="5m")),
        ("PUT", "auth-method", method("aud", In_BoundAudiences=["a", "b"], TokenLocality="global")),
        (
            "PUT",
            "auth-method",
            method("strict", In_ExpirationLeeway=-1, In_NotBeforeLeeway=-1, In_ClockSkewLeeway=-1),
        ),
        login(whole()),
        *(("PUT", "binding-rule", rule(AuthMethod=name)) for name in ("aud", "strict")),
        ("PUT", "binding-rule", rule()),
        (
            "PUT",
            "binding-rule",
            rule(BindType="node", BindName="${value.name}", Selector="n1 in list.groups"),
        ),
        ("PUT", "binding-rule", rule(BindType="role", BindName="${value.name}-role")),
        login(whole()),
        ("PUT", "role", {"Name": "web-role"}, "role"),
        login(whole(groups=["n1", "n2"]), Meta={"b": "<1>", "a": "2"}),
        login(whole(groups="n1")),
        login(whole(groups=[1, "n1"])),
        login(whole(sub="WEB")),
        *(login(whole(n=value)) for value in (7, True, {"a": 1}, ["a"])),
        login(proof(iat=NOW, key=OTHER_KEY)),
        login(proof(iat=NOW, key=None, algorithm="none")),
        login(proof(iat=NOW, key="k" * 40, algorithm="HS256")),
        login(whole(iss="you")),
        login(whole(aud="zz")),
        login(proof()),
        login(proof(exp=NOW + 100)),
        login(proof(exp=NOW + 1000)),
        login(proof(iat=NOW)),
        login(proof(iat=NOW - 1000)),
        login(proof(iat=NOW + 1000)),
        login(proof(nbf=NOW)),
        login(proof(iat=NOW, exp=NOW - 30)),
        login(proof(iat=NOW, exp=NOW - 300)),
        *(login(whole(aud=value), "aud") for value in ("zz", "a", ["zz", "b"])),
        login(whole(), "aud"),
        login(whole(), "strict"),
        login(proof(iat=NOW - 10), "strict"),
        login(proof(exp=NOW + 1000), "strict"),
        login(whole(), "nope"),
        login(""),
        login("x"),
        login(whole(), Bogus=1),
        acl_request("POST", "login", b"", token=""),
        acl_request("POST", "login", {}, token=""),
        ("GET", "login"),
        ("POST", "logout"),
        acl_request("POST", "logout", token=""),
        acl_request("POST", "logout", token=MISSING),
        ("GET", "logout"),
        *(("DELETE", f"auth-method/{name}") for name in ("j", "aud", "strict")),
        ("DELETE", "role/{role}"),
    ),
]
