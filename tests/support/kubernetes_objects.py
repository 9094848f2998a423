"""Kubernetes objects as JSON, a kubeconfig, and the ACL policy that the manual gives the sync."""

import json
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def service(name, *, namespace="default", notes=None, ingress=(), **spec):
    """``notes`` are annotations, without their common prefix."""
    annotations = {f"consul.hashicorp.com/service-{k}": v for k, v in (notes or {}).items()}
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "namespace": namespace, "annotations": annotations},
        "spec": {"type": "ClusterIP", "ports": [{"name": "http", "port": 80}], **spec},
        "status": {"loadBalancer": {"ingress": list(ingress)}},
    }


def endpoint(address, node=None, **conditions):
    return {"addresses": [address], "conditions": conditions} | ({"nodeName": node} if node else {})


def endpoint_slice(owner, *endpoints, namespace="default", part="a", ports=None):
    """An endpoint may be just its address."""
    listed = [endpoint(each) if isinstance(each, str) else each for each in endpoints]
    ports = {"http": 8080} if ports is None else ports
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": f"{owner}-{part}",
            "namespace": namespace,
            "labels": {"kubernetes.io/service-name": owner},
        },
        "addressType": "IPv6" if listed and ":" in listed[0]["addresses"][0] else "IPv4",
        "endpoints": listed or None,
        "ports": [{"name": name, "port": port} for name, port in ports.items()] or None,
    }


def node(name, **addresses):
    listed = [{"type": kind, "address": address} for kind, address in addresses.items()]
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name},
        "status": {"addresses": listed},
    }


def write_kubeconfig(path, server, token, ca_file=None):
    """``token`` may be the whole user, such as ``{"tokenFile": "token"}``."""
    cluster = {"server": server} | ({"certificate-authority": str(ca_file)} if ca_file else {})
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": token if isinstance(token, dict) else {"token": token}}],
    }
    path.write_text(json.dumps(config))
    return path


def documented_policy(guide="kubernetes-sync"):
    return re.search(
        r"```hcl\n(.*?)```", (ROOT / f"docs/guides/{guide}.md").read_text(), re.DOTALL
    )[1]


def token_with(client, name, rules):
    """A new token with a new policy; returns the secret and the policy's ID."""
    policy = client.http.request("PUT", "/v1/acl/policy", body={"Name": name, "Rules": rules})
    token = client.http.request("PUT", "/v1/acl/token", body={"Policies": [{"Name": name}]})
    return token.value()["SecretID"], policy.value()["ID"]


def register_external(client, name, **more):
    service = {"Service": name, "Port": 5432, **more}
    body = {"Node": "machine", "Address": "192.0.2.1", "Service": service}
    client.http.request("PUT", "/v1/catalog/register", body=body)


def deregister(client, node, **what):
    client.http.request("PUT", "/v1/catalog/deregister", body={"Node": node, **what})


def instances(client, name):
    return sorted((each.address, each.port, each.status) for each in client.health.service(name))
