"""A config watcher and the scripted agent that it watches."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from lictor.connect.proxycfg.watcher import ConfigWatcher

from .agent import MATCH, SELF, LoopClock, ScriptedAgent, chain
from .authority import DOMAIN


def registration(**config):
    return {
        "Kind": "connect-proxy",
        "ID": "web-sidecar-proxy",
        "Service": "web-sidecar-proxy",
        "Port": 21000,
        "Address": "",
        "Proxy": {
            "DestinationServiceName": "web",
            "DestinationServiceID": "web",
            "LocalServiceAddress": "127.0.0.1",
            "LocalServicePort": 8080,
            "Config": config,
            "Upstreams": [
                {"DestinationType": "service", "DestinationName": "db", "LocalBindPort": 9001},
                {"DestinationType": "prepared_query", "DestinationName": "near-db",
                 "LocalBindPort": 9002},
            ],
        },
    }  # fmt: skip


def instance(service, port, status="passing", **weights):
    return {
        "Node": {"Node": "n1", "Address": "10.0.0.1", "Datacenter": "dc1"},
        "Service": {
            "ID": f"{service}-{port}",
            "Service": f"{service}-sidecar-proxy",
            "Address": "",
            "Port": port,
            "Weights": {"Passing": 1, "Warning": 1} | weights,
            "Proxy": {"DestinationServiceName": service},
        },
        "Checks": [{"Status": "passing"}, {"Status": status}],
    }


RULE = {
    "ID": "i1", "SourceName": "api", "DestinationName": "web", "Action": "allow", "Precedence": 9
}  # fmt: skip


def agent_of_web():
    agent = ScriptedAgent()
    agent.set("/v1/agent/service/web-sidecar-proxy", registration())
    agent.set(
        "/v1/agent/connect/ca/roots",
        {"TrustDomain": DOMAIN, "Roots": [{"RootCert": "R1", "IntermediateCerts": None}]},
    )
    agent.set("/v1/agent/connect/ca/leaf/web", leaf("08"))
    agent.set(MATCH, {"web": [RULE]})
    agent.set(SELF, {"DebugConfig": {"ACLsEnabled": True, "ACLDefaultPolicy": "deny"}})
    agent.set("/v1/discovery-chain/web", chain("web"))
    agent.set("/v1/discovery-chain/db", chain("db"))
    agent.set("/v1/health/connect/db", [instance("db", 21001), instance("db", 21000)])
    agent.set("/v1/query/near-db/execute", {"Nodes": [instance("db", 21009)]})
    return agent


def leaf(serial):
    return {
        "SerialNumber": serial,
        "CertPEM": "C",
        "PrivateKeyPEM": "SECRET",
        "ServiceURI": f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/web",
        "ValidAfter": "2026-01-01T00:00:00Z",
        "ValidBefore": "2026-01-04T00:00:00Z",
    }


class Following:
    """A feed that runs while a test looks at what it publishes."""

    def __init__(self, agent, proxy="web-sidecar-proxy", *, clock=None, **options):
        self.agent = agent
        self.published = []
        self.statuses = []
        self.feed = ConfigWatcher(
            agent,
            clock or LoopClock(),
            Random(1),
            proxy,
            self.published.append,
            on_status=lambda what, why: self.statuses.append((what, why and str(why))),
            **options,
        )

    async def __aenter__(self):
        self._task = asyncio.create_task(self.feed.run())
        await asyncio.sleep(2)
        return self

    async def __aexit__(self, *_):
        self._task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await self._task

    @property
    def newest(self):
        return self.published[-1]
