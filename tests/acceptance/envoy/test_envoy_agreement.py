"""``intention explain`` and a real Envoy come to the same verdict, for generated policies."""

import http.client
import json
import socket
import ssl
import threading
from collections import Counter
from contextlib import ExitStack, closing
from http.server import ThreadingHTTPServer
from random import Random
from urllib.parse import urlencode

import msgspec
import pytest
from support.envoy import Envoy, Reflect, xds_agent
from support.mesh.policies import NAMES, Call, a_call, a_policy
from support.polling import wait_for
from support.settling import settled
from support.sidecars import BANNER, Application, register, send_banner
from support.soak import SOAK

from lictor.connect.intentions.permissions import Request

pytestmark = [pytest.mark.acceptance, pytest.mark.needs_envoy]

POLICIES = 125 if SOAK else 8
CALLS = 40
"""For each policy and default: 10,000 pairs where there is time."""
MARKERS = ("even", "odd")
"""Sources that swap their verdicts with each policy, which shows when it has arrived."""
FRAGMENTS = ("/", "/", "admin", "api", ".", "..", "%2e", "%61", "%2F", "%2f", "%25", "%40", "%7b")
FRAGMENTS += ("{", "|", "\\", ";", "%3b", "%20", "v1", "~", "%7E", "%c3%a9", "@")


class Callers:
    """Calls the HTTP and the TCP sidecar of ``db`` under any identity."""

    def __init__(self, agent, directory, ports, stack):
        self._ports, self._stack = ports, stack
        self._contexts, self._connections = {}, {}
        for name in (*NAMES, *MARKERS, "stranger"):
            leaf = agent.get(f"/v1/agent/connect/ca/leaf/{name}")
            (directory / name).write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
            context = self._contexts[name] = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.load_cert_chain(directory / name)

    def reaches(self, call):
        return self._connect(call.source) if call.sent is None else self._ask(call)

    def _connect(self, source):
        try:
            with (
                socket.create_connection(("127.0.0.1", self._ports["tcp"]), 20) as plain,
                self._contexts[source].wrap_socket(plain) as secure,
            ):
                if secure.recv(100) != BANNER:
                    return False
                secure.sendall(b"x")  # now the RBAC filter decides, too
                return secure.recv(1) == b"x"
        except ConnectionError, ssl.SSLError:
            return False

    def _ask(self, call):
        if call.source not in self._connections:
            new = http.client.HTTPSConnection(
                "127.0.0.1", self._ports["http"], timeout=20, context=self._contexts[call.source]
            )
            self._connections[call.source] = self._stack.enter_context(closing(new))
        connection = self._connections[call.source]
        connection.putrequest(call.sent.method, call.sent.path)
        for name, value in call.sent.headers:
            connection.putheader(name, value)
        connection.endheaders()
        response = connection.getresponse()
        response.read()
        assert response.status in {200, 400, 403}
        return response.status == 200


def write(agent, policy, marker):
    for destination in ("*", "db"):
        sources = [
            {"Name": rule.source, "Action": rule.action, "Permissions": rule.permissions}
            for rule in policy.rules
            if rule.destination == destination
        ]
        if destination == "db":
            sources += [{"Name": m, "Action": "allow" if m == marker else "deny"} for m in MARKERS]
        if sources:
            entry = {"Kind": "service-intentions", "Name": destination, "Sources": sources}
            agent.put("/v1/config", json.loads(msgspec.json.encode(entry)))
        else:
            agent.request("DELETE", f"/v1/config/service-intentions/{destination}")


def explained(agent, call):
    query = [("source", call.source), ("destination", "db")]
    if sent := call.sent:
        query += [("path", sent.path), ("method", sent.method)]
        query += [("header", f"{name}:{value}") for name, value in sent.headers]
    return agent.get(f"/v1/lictor/intentions/explain?{urlencode(query)}")


def an_odd_call(rng):
    path = "/" + "".join(rng.choices(FRAGMENTS, k=rng.randint(1, 5)))
    return Call(rng.choice(NAMES), Request(method="GET", path=path))


@pytest.mark.parametrize("default", ["allow", "deny"])
def test_explain_and_envoy_agree(default, tmp_path):
    rng, seen = Random(default), Counter()
    with ExitStack() as stack:
        agent = xds_agent(tmp_path, f'-hcl=default_intention_policy = "{default}"')
        stack.callback(agent.kill)
        app = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Reflect))
        threading.Thread(target=app.serve_forever, args=(0.05,), daemon=True).start()
        stack.callback(app.shutdown)
        banner_server = stack.enter_context(closing(Application(send_banner)))
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": "db", "Protocol": "http"})
        ports = {
            name: register(agent, "db", port, instance=name, config={"protocol": name})
            for name, port in (("http", app.server_port), ("tcp", banner_server.port))
        }
        envoys = [Envoy(agent, [f"-sidecar-for={name}"], tmp_path).launch() for name in ports]
        for envoy in envoys:
            stack.callback(envoy.kill)
        for envoy in envoys:
            envoy.start()
        callers = Callers(agent, tmp_path, ports, stack)
        for number in range(POLICIES):
            policy, marker = a_policy(rng), MARKERS[number % 2]
            write(agent, policy, marker)
            for sent in (None, Request(method="GET", path="/")):
                wait_for("the policy", lambda: callers.reaches(Call(marker, sent)))  # noqa: B023
                other = Call(MARKERS[1 - number % 2], sent)
                wait_for("the policy", lambda: not callers.reaches(other))  # noqa: B023
            settled(*envoys, drained=False)  # the markers swap before the last step of an update
            for _ in range(CALLS):
                call = an_odd_call(rng) if rng.random() < 0.2 else a_call(rng)
                verdict = explained(agent, call)
                assert callers.reaches(call) == verdict["Allowed"], (
                    policy,
                    call,
                    verdict["Reason"],
                )
                seen[call.sent is None, verdict["Allowed"]] += 1
    assert len(seen) == 4, seen
