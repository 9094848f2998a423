"""Services of one mesh, each with a scripted agent, and one certificate authority."""

from __future__ import annotations

from lictor.connect.ca import authority, certificates
from lictor.connect.ca.authority import Settings
from lictor.connect.ca.spiffe import ServiceIdentity

from .agent import MATCH, SELF, ScriptedAgent, chain

CLUSTER = "11111111-2222-3333-4444-555555555555"
LONG_AGO = 1_600_000_000
FOR_EVER = 3_000_000_000.0
KEY = certificates.make_key()

ROOTS = "/v1/agent/connect/ca/roots"


def leaf_path(service):
    return f"/v1/agent/connect/ca/leaf/{service}"


def health_path(service):
    return f"/v1/health/connect/{service}"


class Authority:
    """A mesh's authority, with whatever roots it has had."""

    def __init__(self, cluster=CLUSTER):
        self.cluster = cluster
        self.domain = f"{cluster}.consul"
        self.serial = 0
        self.roots = []
        self.rotate()

    def rotate(self):
        """From now on another root signs; those before are trusted still."""
        self.serial += 1
        self.roots.append(
            authority.new_root(
                Settings(root_ttl=FOR_EVER), cluster_id=self.cluster, label=f"r{self.serial:07}",
                serial=self.serial, now=LONG_AGO,
            )
        )  # fmt: skip

    def trusted(self, roots=None):
        """What the agents say of roots."""
        shown = [{"RootCert": root.certificate} for root in roots or self.roots]
        return {"TrustDomain": self.domain, "Roots": shown}

    def leaf(self, service, *, ttl=FOR_EVER, datacenter="dc1"):
        """What an agent says of a service's leaf."""
        self.serial += 1
        uri = ServiceIdentity(self.domain, datacenter, service).uri
        csr = certificates.make_request(certificates.read_key(KEY), uri=uri, name="x")
        request, holder = authority.check_request(
            csr, cluster_id=self.cluster, datacenter=datacenter
        )
        made = authority.sign(
            self.roots[-1], request, holder, serial=self.serial, now=LONG_AGO, ttl=ttl
        )
        return {
            "SerialNumber": certificates.serial_text(made.serial),
            "CertPEM": made.certificate,
            "PrivateKeyPEM": KEY,
            "ServiceURI": uri,
            "ValidAfter": "2020-01-01T00:00:00Z",
            "ValidBefore": "2099-01-01T00:00:00Z",
        }


def rule(source, destination, action="", permissions=None):
    return {
        "SourceName": source, "DestinationName": destination, "Action": action,
        "Permissions": permissions, "Precedence": 9,
    }  # fmt: skip


def instance(service, host, port):
    return {
        "Node": {"Node": host, "Address": host, "Datacenter": "dc1"},
        "Service": {
            "ID": f"{service}-{port}",
            "Service": service,
            "Address": host,
            "Port": port,
            "Weights": {"Passing": 1, "Warning": 1},
        },
        "Checks": [],
    }


def agent_of(service, authority, *, rules=(), default_allow=True, others=()):
    """The agent of ``service``; ``others`` can be called, once they have instances."""
    agent = ScriptedAgent()
    agent.set(ROOTS, authority.trusted())
    agent.set(leaf_path(service), authority.leaf(service))
    agent.set(MATCH, {service: list(rules)})
    policy = "allow" if default_allow else "deny"
    agent.set(SELF, {"DebugConfig": {"ACLsEnabled": True, "ACLDefaultPolicy": policy}})
    for name in (service, *others):
        agent.set(f"/v1/discovery-chain/{name}", chain(name))
        agent.set(health_path(name), [])
    agent.set("/v1/lictor/flows", True)
    return agent
