"""The cluster's records decide what a directory of ``lictor init`` may still do."""

import shutil

import pytest
import trustme
from msgspec.structs import replace

from lictor.cli.commands.init import admission, adoption
from lictor.cli.commands.init.candidates import OwnPKI, Unidentified
from lictor.cli.commands.init.directory import Directory
from lictor.cli.commands.init.inventory import Progress
from lictor.cli.commands.init.problems import Cause, Problem
from lictor.cli.commands.init.standing import Records
from lictor.cli.main import run
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.connect.records import recast
from lictor.registry.hosts import agent_ca
from lictor.registry.model.host_api import AgentCA, HostInfo
from lictor.registry.model.hosts import RemovedKey

NO_STATUS = dict.fromkeys(
    ("enrolled_at", "remove_after", "generation", "certificate_expires_at", "absent_for"), 0
)


class Folder:
    """A directory with ``s1``, ``app`` and ``db``, and a cluster's records of them."""

    def __init__(self, path):
        self.directory = Directory(path)
        self.init("-server=s1=10.0.0.1", "-client=app=10.0.0.2", "-client=db=db.example")
        self.inventory = self.directory.inventory()
        self.proposal = adoption.proposal_of(self.directory, self.inventory)
        self.root = self.proposal.root
        self.hosts = {each.spec.name: each for each in self.proposal.hosts}

    def init(self, *words, code=0):
        assert run(["init", str(self.directory.path), *words]) == code
        return self.directory.inventory()

    def record(self, name, **changes):
        host = self.hosts[name].proven_by(self.hosts[name].certificate, self.root)
        fields = NO_STATUS | {"invitation_id": "", "status": "alive"} | changes
        return recast(host, HostInfo, **fields)

    def records(self, *hosts, removed=(), rotated=False):
        root = agent_ca.root_of(self.root)
        ca = AgentCA(
            generation=1,
            roots=(root,),
            signing_key_id="another" if rotated else root.key_id,
            can_sign=True,
            certificate_ttl=1,
            rotating="",
            removed_keys=tuple(
                recast(each, RemovedKey, removed_at=1, accessors=tuple(each.tokens.values()))
                for each in removed
            ),
        )
        return Records(ca, hosts, root.key_id)

    def verdict(self, name, records, *, is_finished=False):
        """The kinds of the host's tokens that may be created, and the cause of its error."""
        inventory = replace(self.inventory, finished=Progress(hosts=(name,) * is_finished))
        found = admission.Admission(self.directory, inventory, records, self.root)
        host = self.hosts[name]
        error = found.errors.get(host.spec)
        return [kind for kind, it in host.tokens.items() if found.allows(it)], error and error.cause


@pytest.fixture
def folder(tmp_path, monkeypatch):
    def refuse(_):
        raise ConnectionRefusedError

    monkeypatch.setattr(adoption, "_served_certificate", refuse)  # no such host exists
    return Folder(tmp_path / "cluster")


@pytest.fixture
def server(agent):
    return HTTPClient(ConnectionSettings(address=agent.address))


def test_a_new_host_gets_tokens_only_once_its_key_is_known(folder):
    assert folder.verdict("app", folder.records()) == (["agent", "dns"], None)
    shutil.rmtree(folder.directory.path / "app")
    assert folder.verdict("app", folder.records()) == ([], Cause.DOWN)


@pytest.mark.parametrize("is_finished", [True, False])
def test_an_old_copy_creates_no_token_of_a_removed_or_superseded_host(folder, is_finished):
    other = folder.record("app", key_id="new", tokens={"agent": "a", "dns": "d"})
    for records, cause in (
        (folder.records(removed=[folder.record("app")]), None),
        (folder.records(removed=[folder.record("app", tokens={})]), Cause.TAKEN),
        (folder.records(other), Cause.TAKEN),
        (folder.records(other, rotated=True), Cause.CA_ROTATED),
        (folder.records(rotated=True), Cause.CA_ROTATED),
    ):
        found = folder.verdict("app", records, is_finished=is_finished)
        assert found == ([], None if is_finished else cause)


def test_an_old_copy_does_not_create_a_replaced_token(folder):
    record = folder.record("app", tokens=folder.hosts["app"].tokens | {"agent": "new"})
    assert folder.verdict("app", folder.records(record)) == (["dns"], None)


@pytest.mark.parametrize("has_folder", [True, False])
def test_a_host_that_was_removed_before_the_adoption_stays_removed(folder, has_folder):
    later = folder.init("-remove=app")
    if not has_folder:
        shutil.rmtree(folder.directory.path / "app")
    (former,) = adoption.proposal_of(folder.directory, later).former
    assert (former.key_id == folder.record("app").key_id) is has_folder
    assert folder.verdict("app", folder.records(removed=[former])) == ([], None)


def test_remove_spares_a_later_host_of_the_same_name(folder, agent, server):
    app = folder.hosts["app"].spec
    later = folder.record("app", tokens={"agent": "a"}, invitation_id="1")
    for rotated in (False, True):
        assert not admission.remove(server, folder.records(later, rotated=rotated), app, [app])
    records = folder.records(replace(later, invitation_id=""), rotated=True)
    with pytest.raises(Problem) as raised:
        admission.remove(server, records, app, [app])
    assert raised.value.cause is Cause.CA_ROTATED
    agent.answers["DELETE /v1/lictor/host/app"] = {}
    assert admission.remove(server, folder.records(folder.record("app")), app, [app])


def test_a_certificate_proves_only_the_key_of_its_own_host(folder):
    s1, app, db = folder.hosts.values()
    assert db.proven_by(db.certificate, folder.root).addresses == ("db.example",)
    for host, certificate in ((s1, db.certificate), (db, app.certificate), (app, "damaged")):
        with pytest.raises(Unidentified):
            host.proven_by(certificate, folder.root)
    foreign = trustme.CA().issue_cert("server.dc1.consul", "10.0.0.1")
    with pytest.raises(OwnPKI):
        s1.proven_by(foreign.cert_chain_pems[0].bytes().decode(), folder.root)


@pytest.mark.parametrize("fault", ["", "unknown", "keyless", "foreign", "rpc"])
def test_an_adoption_that_would_lock_out_a_host_names_it(folder, agent, server, monkeypatch, fault):
    def member(name, status=1):
        tags = {"role": "consul", "dc": "dc1"}
        return {"Name": name, "Status": status, "Tags": tags}

    s1, app, db = folder.hosts.values()
    monkeypatch.setattr(adoption, "HTTPClient", lambda _: server)
    files = {"HTTPS": {"CertFile": ""}, "InternalRPC": {"CertFile": "own" * (fault == "rpc")}}
    agent.answers |= {
        "GET /v1/acl/tokens": tuple(
            {"AccessorID": each.tokens["agent"], "CreateTime": ""} for each in (s1, app, db)
        ),
        "GET /v1/agent/members": (
            member("s1"),
            member("s9", status=4 if fault == "unknown" else 3),
        ),
        "GET /v1/agent/self": {"DebugConfig": {"TLS": files}},
    }
    if fault == "keyless":
        s1 = s1._replace(certificate="")
    if fault == "foreign":
        app = app._replace(certificate=trustme.CA().cert_pem.bytes().decode())
    proposal = folder.proposal._replace(hosts=[s1, app, db._replace(certificate="")])
    if fault:
        with pytest.raises(adoption.CannotAdopt) as raised:
            adoption.adopt(server, proposal)
        (reason,) = raised.value.details
        assert reason.split()[0] == {"unknown": "s9:", "foreign": "app:"}.get(fault, "s1:")
    else:
        agent.answers["PUT /v1/lictor/hosts/adopt"] = {"Refused": []}
        outcome = adoption.adopt(server, proposal)
        assert (outcome.adopted, list(outcome.skipped)) == (["s1", "app"], ["db"])


def test_the_key_of_another_ca_is_not_handed_over(folder, server):
    foreign = trustme.CA().cert_pem.bytes().decode()
    for root in (foreign, folder.root + foreign):
        with pytest.raises(adoption.CannotAdopt):
            adoption.adopt(server, folder.proposal._replace(root=root))


def test_a_removed_server_gets_the_management_token_only_if_it_was_the_last_member(folder):
    inventory = folder.init("-remove=s1", "-server=s2=10.0.0.9")
    assert [each.name for each in inventory.contacts()] == ["s2", "s1"]
    joined = replace(inventory, finished=Progress(hosts=("s2",)))
    assert [each.name for each in joined.contacts()] == ["s2"]


def test_a_lost_primary_can_be_removed_if_its_successor_is_clear(folder):
    lost = [f"-remove={name}" for name in folder.hosts]
    folder.init("-datacenter=dc2", "-server=t1=10.2.0.1")
    folder.init("-datacenter=dc3", "-server=u1=10.3.0.1")
    assert folder.init(*lost, code=1).primary == "dc1"
    assert folder.init(*lost, "-remove=u1").primary == "dc2"
    assert b"10.2.0.1" in folder.directory.read("operator.env")
