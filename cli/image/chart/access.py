"""Creates and updates the Helm chart's ACL tokens, auth method, and invitation for node agents."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from time import time  # noqa: TID251 - a command has no Runtime
from typing import Any, Final
from uuid import NAMESPACE_URL, uuid5

from lictor.client.errors import NotFound, PermissionDenied
from lictor.client.http.blocking import HTTPClient
from lictor.registry.model.acl import CHART_DESCRIPTION
from lictor.registry.model.host_api import InvitationInfo, NewInvitation

INVITATIONS: Final = "/v1/lictor/invitations"
RENEW_BEFORE: Final = 15 * 24 * 3600
"""An invitation is replaced when it has this many seconds left, which is half of its lifetime."""


def ensure_token(cluster: HTTPClient, name: str, rules: str) -> bytes:
    """Create or update the policy ``name`` and a token that has it; return the token's secret.

    With empty ``rules``, delete the token and return no bytes.
    """
    accessor = str(uuid5(NAMESPACE_URL, name))  # so that an interrupted round leaves no second one
    token = _read(cluster, f"token/{accessor}")
    if not rules:
        if token:
            cluster.delete(f"/v1/acl/token/{accessor}")
        return b""
    policy = _read(cluster, f"policy/name/{name}")
    if policy.get("Rules") != rules:
        path = f"/v1/acl/policy/{policy['ID']}" if policy else "/v1/acl/policy"
        cluster.put(path, body={"Name": name, "Description": CHART_DESCRIPTION, "Rules": rules})
    if name not in [link["Name"] for link in token.get("Policies") or ()]:
        body = {
            "AccessorID": accessor,
            "Description": CHART_DESCRIPTION,
            "Policies": [{"Name": name}],
        }
        path = f"/v1/acl/token/{accessor}" if token else "/v1/acl/token"
        token = cluster.put(path, body=body).value()
    return str(token["SecretID"]).encode()


def ensure_login(
    cluster: HTTPClient, method: Mapping[str, Any], rules: Sequence[Mapping[str, str]]
) -> None:
    """Write the auth ``method``, and make ``rules`` the only binding rules that the chart owns."""
    name = method["Name"]
    stored = _read(cluster, f"auth-method/{name}")
    if any(stored.get(key) != value for key, value in method.items()):
        cluster.put(f"/v1/acl/auth-method/{name}" if stored else "/v1/acl/auth-method", body=method)
    missing = list(rules)
    for rule in cluster.get("/v1/acl/binding-rules", {"authmethod": name}).value():
        if (found := {key: rule.get(key) for key in ("Selector", "BindName")}) in missing:
            missing.remove(found)
        elif rule.get("Description") == CHART_DESCRIPTION:
            cluster.delete(f"/v1/acl/binding-rule/{rule['ID']}")
    for each in missing:
        body = {**each, "AuthMethod": name, "BindType": "service", "Description": CHART_DESCRIPTION}
        cluster.put("/v1/acl/binding-rule", body=body)


def ensure_invitation(
    cluster: HTTPClient, wanted: object, held: Mapping[str, bytes], signer: str
) -> dict[str, bytes]:
    """Return the Secret's entries for a valid invitation, with which node agents enroll.

    ``held`` has the present entries. A new invitation is created from ``wanted`` if the present one
    expires soon, is unknown, or was not made under the CA key ``signer``.
    """
    for each in cluster.get(INVITATIONS).decode(list[InvitationInfo]):
        label = f"{each.id} {signer}".encode()
        if label == held.get("invitation-id") and each.expires_at - time() > RENEW_BEFORE:
            return {"invitation-id": label, "invitation": held["invitation"]}
    new = cluster.post(INVITATIONS, body=wanted).decode(NewInvitation)
    return {"invitation-id": f"{new.id} {signer}".encode(), "invitation": new.secret.encode()}


def _read(cluster: HTTPClient, path: str) -> dict[str, Any]:
    try:
        return dict(cluster.get(f"/v1/acl/{path}").value())
    except NotFound, PermissionDenied:  # 403 is "ACL not found"; the write reports any other
        return {}
