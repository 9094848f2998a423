"""Commands for the records of hosts, with made-up keys and certificates."""

from hashlib import sha256
from random import Random

from lictor.registry.hosts import agent_ca
from lictor.registry.model.commands.hosts import AdoptHosts, EnrollHost, SetInvitation
from lictor.registry.model.hosts import (
    AgentRoot,
    Host,
    HostSecrets,
    HostTrust,
    Invitation,
    invitation_id,
    new_tokens,
)

FAR_FUTURE = 2**33


def digest(text):
    return sha256(text.encode()).hexdigest()


def tokens_for(label):
    return new_tokens(Random(label), replication=True)


def host(name, **fields):
    """An adopted client agent of dc1, whose key ID is its name."""
    return Host(**{"name": name, "datacenter": "dc1", "server": False, "key_id": name} | fields)


def adopt(*hosts, root="root"):
    roots = (AgentRoot(key_id=root, certificate="", expires_at=FAR_FUTURE),)
    trust = HostTrust(generation=1, roots=roots, signing_key_id=root)
    return AdoptHosts(trust, HostSecrets(root_keys={root: f"key of {root}"}), hosts)


def adoption_body(now, *names):
    """The body of an adoption with a new, real CA, for client agents that do not run."""
    root, key = agent_ca.make_root(now=now)
    hosts = [{"Name": name, "Datacenter": "dc1", "KeyID": digest(name)} for name in names]
    return {"RootCertificate": root.certificate, "RootKey": key, "Hosts": hosts}


def invite(secret="secret", **fields):
    hashed, defaults = digest(secret), {"datacenter": "dc1", "expires_at": FAR_FUTURE}
    return SetInvitation(
        Invitation(id=invitation_id(hashed), secret_hash=hashed, **defaults | fields)
    )


def enroll(name, secret="secret", *, key=None, datacenter="dc1", **fields):
    """The key ID is by default the name."""
    key = key or name
    return EnrollHost(datacenter, name, key, digest(secret), tokens_for(key), **fields)
