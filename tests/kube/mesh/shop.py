"""The application of the story. Its callers and its database are on the first node."""

from __future__ import annotations

from containers.comparison import Call

from kube import manifests
from kube.manifests import HTTP, HTTP2, Manifest, container, deployment, service, template
from kube.namespace import MESHED, RESTRICTED, Namespace
from kube.node import FIRST
from kube.story import Story

CALLERS = ("client", "client-envoy")
"""A pod with the built-in proxy, and one with Envoy."""
TO_API = (Call("api", 80, "http"), Call("api", 91, "tcp"))
TO_ALL = (*TO_API, Call("envoy", 80, "http2"), Call("envoy", 91, "tcp"), Call("nginx", 80, "http"))

NGINX = """
daemon off; pid /tmp/pid; events {}
http {
  access_log off; client_body_temp_path /tmp/a; proxy_temp_path /tmp/b;
  fastcgi_temp_path /tmp/c; uwsgi_temp_path /tmp/d; scgi_temp_path /tmp/e;
  server { listen 8080; location / { proxy_pass http://api; } }
}
"""

ODD_SERVER = r"""
import socket
server = socket.create_server(("", 8000))
for _ in range(10_000):
    with server.accept()[0] as connection:
        head = connection.recv(9999)
        if b"/is%20it%20up " in head and head.count(b"X-A:") == 2:
            connection.sendall(b"HTTP/1.1 200 OK\n\n" + b"x" * 20_000)
            try:
                connection.recv(1)
            except OSError:
                pass
"""


def of(story: Story) -> Namespace:
    return Namespace(story, "shop")


def deploy(story: Story) -> None:
    with story.steps("an application starts in a restricted namespace with the label"):
        of(story).create(RESTRICTED | MESHED)
        of(story).start(*application())


def odd_probes(story: Story) -> None:
    headers = [{"name": "X-A", "value": value} for value in "12"]
    probe = {"httpGet": {"port": 8000, "path": "/is it up", "httpHeaders": headers}}
    program = container(
        *("app", "python3", "-c", ODD_SERVER),
        ports=[{"containerPort": 8000}],
        readinessProbe=probe | {"periodSeconds": 1, "timeoutSeconds": 3},
    )
    with story.steps("a pod whose probe gets bare line feeds and an endless body becomes ready"):
        of(story).start(odd := manifests.pod("odd", program))
    of(story).remove(odd)


def application() -> list[Manifest]:
    """The Services come first, because nginx resolves a name at its start."""
    budgets = [
        manifests.named(
            "policy/v1",
            "PodDisruptionBudget",
            app,
            spec={"minAvailable": 1, "selector": {"matchLabels": {"app": app}}},
        )
        for app in ("api", "envoy")
    ]
    return [
        service("api", type="NodePort"),
        service("envoy"),
        service("nginx", {80: 8080}),
        service("redis", {6379: 6379}),
        *budgets,
        manifests.named("v1", "ConfigMap", "nginx", data={"nginx.conf": NGINX}),
        api(),
        deployment("envoy", template("envoy", manifests.server("http2"), HTTP2), 2),
        _nginx(),
        _redis(),
        manifests.pod("client", manifests.idle(), on=FIRST),
        manifests.pod("client-envoy", manifests.server("http2"), HTTP2, on=FIRST),
    ]


def api() -> Manifest:
    """One pod on each node. Twelve seconds of failed probes restart the program."""
    often = {"periodSeconds": 3, "timeoutSeconds": 3}
    program = manifests.server(
        readinessProbe={"httpGet": {"port": "main"}, "periodSeconds": 2, "timeoutSeconds": 5},
        livenessProbe={"tcpSocket": {"port": 9100}, "failureThreshold": 4} | often,
        startupProbe={"tcpSocket": {"port": 9100}, "periodSeconds": 1, "failureThreshold": 120},
        resources={"requests": {"cpu": "10m"}},
    )
    return deployment("api", template("api", program, HTTP), 3)


def _nginx() -> Manifest:
    program = container(
        *("app", "nginx", "-e", "stderr", "-c", "/config/nginx.conf"),
        ports=[{"containerPort": 8080}],
        readinessProbe=manifests.ready_at(8080),
        volumeMounts=[{"name": "config", "mountPath": "/config"}],
    )
    volumes = [{"name": "config", "configMap": {"name": "nginx"}}]
    return deployment("nginx", template("nginx", program, HTTP, on=FIRST, volumes=volumes))


def _redis() -> Manifest:
    """A pod of the class Guaranteed."""
    program = container(
        *("app", "redis-server", "--protected-mode", "no", "--save", ""),
        ports=[{"containerPort": 6379}],
        readinessProbe=manifests.ready_at(6379),
        resources={"limits": {"cpu": "200m", "memory": "128Mi"}},
    )
    return deployment("redis", template("redis", program, on=FIRST))
