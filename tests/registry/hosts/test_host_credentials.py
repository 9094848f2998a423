"""Certificates, invitations and the decisions about a host's credentials."""

from random import Random

import pytest
from msgspec.structs import replace

from lictor.cli.commands.init import templates
from lictor.cli.commands.init.inventory import HostSpec, new_inventory, with_hosts
from lictor.daemon.hosts.address_choice import LastAddress, candidates
from lictor.registry.config import InterfaceAddress, sources
from lictor.registry.config.enrolled import enrolled_defaults
from lictor.registry.errors import InvalidConfig, Unavailable
from lictor.registry.hosts import agent_ca, invitation_text, renewal
from lictor.registry.hosts.certificate_names import certificate_names, name_constraints
from lictor.registry.hosts.configured_files import IssuedFiles, from_files
from lictor.registry.hosts.credentials import Enrollment, read_credentials
from lictor.registry.hosts.identity import HostIdentity
from lictor.registry.hosts.invitation_text import InvitationText
from lictor.registry.hosts.messages import Grant, Placement
from lictor.registry.model.hosts import Host

NOW, DAY = 1_800_000_000, 86_400
OLD, NEW, OTHER = (agent_ca.make_root(now=NOW) for _ in range(3))
KEY = agent_ca.make_key()
PLACE = Placement(name="web", datacenter="dc1", server=False, primary_datacenter="dc1")


def issued(ca, *, key=KEY, now=NOW):
    identity = HostIdentity("dc1", "web", server=False)
    return agent_ca.issue(*ca, agent_ca.public_key_of(key), identity, now=now, ttl=90 * DAY)


def granted(ca=OLD, *, now=NOW, generation=2, **fields):
    return Grant(
        placement=PLACE,
        generation=generation,
        issued_at=now,
        roots=(ca[0],),
        signing_key_id=ca[0].key_id,
        certificate=issued(ca, now=now),
        **fields,
    )


@pytest.fixture
def held():
    adopted = from_files(PLACE, chain=issued(OLD), key=KEY, authorities=OLD[0].certificate)
    return renewal.accept(adopted, granted(), wall=NOW, spread=0.5)


def test_a_certificate_never_outlasts_its_root():
    late = issued(OLD, now=OLD[0].expires_at - DAY)
    assert agent_ca.inspect(late).expires_at == OLD[0].expires_at


def test_a_new_root_keeps_the_names_of_the_hosts_and_certifies_no_others():
    own, others = ("Web.example.com", "*.web.example"), ("mail.example.com", "aweb.example.com")
    host = Host(name="web", datacenter="dc1", server=False, key_id="", addresses=(*own, "10.0.0.1"))
    ca = agent_ca.make_successor(OLD[0], now=NOW, constraints=name_constraints("corp.", [host]))
    key, identity = agent_ca.public_key_of(KEY), HostIdentity("dc1", "web", server=False)
    made = agent_ca.issue(*ca, key, identity, now=NOW, ttl=DAY, domain="corp.", names=own + others)
    assert agent_ca.inspect(made).names == ("client.dc1.corp", "localhost", *own)
    assert agent_ca.certificate_domain([OLD[0], ca[0]], "corp.") == "corp."
    assert agent_ca.certificate_domain([OLD[0], ca[0]], "later.") == "consul"


def test_only_cross_signed_roots_link_a_chain():
    old = renewal.root_keys([OLD[0]])
    links = [agent_ca.cross_sign(OTHER[0], *NEW), agent_ca.cross_sign(NEW[0], *OLD)]
    assert agent_ca.chains_to(issued(OTHER), old, links)
    assert not agent_ca.chains_to(issued(OTHER), old, links[:1])
    assert not agent_ca.chains_to(issued(OTHER), old, [OTHER[0].certificate])
    assert not agent_ca.chains_to(issued(OTHER), old, [issued(OLD, key=OTHER[1])])
    assert not agent_ca.chains_to(issued(OLD), renewal.root_keys([NEW[0]]), links)


def test_an_invitation_survives_wrapping_and_no_typing_error():
    invitation = InvitationText(id="1", secret="hush", servers=("a:8300",), root_keys=(b"key",))
    text = invitation_text.encode(invitation)
    assert invitation_text.decode(f" {text[:30]}\r\n{text[30:]}\n") == invitation
    assert "hush" not in repr(invitation)
    for at in range(len(text) - 1):  # the last character has unused bits
        for typed in {"", "A", "é"} - {text[at]}:
            with pytest.raises(ValueError, match="invitation"):
                invitation_text.decode(text[:at] + typed + text[at + 1 :])


@pytest.mark.parametrize(
    ("source", "claimed", "expected"),
    [
        ("10.0.0.5", ["10.0.0.5", "10.0.0.6", "db.example", "::"], ["10.0.0.5"]),
        ("10.0.0.1", ["10.0.0.1"], []),
        ("127.0.0.1", ["127.0.0.9", "10.0.0.6"], ["127.0.0.9"]),
    ],
)
def test_a_client_gets_only_names_that_are_its_own(source, claimed, expected):
    recorded = ("web.example", "server.dc2.consul", "*.dc1.consul")
    host = Host(name="web", datacenter="dc1", server=False, key_id="k", addresses=recorded)
    members = {"s0": "10.0.0.1", "web": "10.0.0.6"}
    found = certificate_names(host, claimed, source=source, members=members, domain="consul.")
    assert found == (["web.example"], expected)


def test_a_grant_without_news_changes_nothing(held):
    assert renewal.accept(held, granted(now=NOW + DAY), wall=NOW + DAY, spread=0.1) == held


def test_only_the_primarys_leader_can_lower_the_generation(held):
    older = granted(generation=1, is_from_leader=True)
    with pytest.raises(Unavailable):
        renewal.accept(held, older, wall=NOW, spread=0)
    rebuilt = replace(older, is_latest=True)
    assert renewal.accept(held, rebuilt, wall=NOW, spread=0).grant.generation == 1


def test_a_host_whose_clock_is_far_ahead_does_not_renew_in_a_loop(held):
    wall = NOW + 400 * DAY
    assert not renewal.is_due(renewal.accept(held, granted(), wall=wall, spread=0), wall + DAY)


def test_a_keyring_that_works_stays_within_a_generation():
    grant = granted(gossip_keys=(b"a",), is_from_leader=True)
    assert not renewal.replaces_keyring(2, [b"a", b"being installed"], grant)
    assert renewal.replaces_keyring(1, [b"a", b"retired"], grant)
    assert renewal.replaces_keyring(2, [b"retired"], grant)
    assert not renewal.replaces_keyring(2, [b"b"], replace(grant, is_from_leader=False))


def test_credentials_replace_only_the_files_of_the_agent_ca(held):
    rotated = renewal.accept(held, granted(NEW), wall=NOW, spread=0)
    files, own = IssuedFiles(rotated, "rpc.pem"), issued(OLD).encode()
    assert files.identity("rpc.pem", own) == files.identity("copy.pem", own) == (rotated.chain, KEY)
    assert files.identity("rpc.pem", issued(OTHER).encode()) is None
    assert files.identity("https.pem", issued(OLD, key=agent_ca.make_key()).encode()) is None
    old, new, other = (root.certificate.encode() for root, _ in (OLD, NEW, OTHER))
    assert files.authorities(old + other) == new + other
    assert files.authorities(other) is None


@pytest.mark.parametrize("content", [b"", b"{}", b'{"key": "\xff"}'])
def test_damaged_credentials_are_named(content):
    with pytest.raises(InvalidConfig, match=r"/data/host/credentials\.json"):
        read_credentials("/data", lambda _: content)


def test_an_enrolled_host_has_the_settings_of_init(held):
    rng = Random(1)
    specs = [HostSpec("s0", "10.0.0.1", "dc1", True), HostSpec("web", "10.0.0.5", "dc1", False)]
    inventory = with_hosts(new_inventory("dc1", gossip_key="", rng=rng), specs, rng)
    text = templates.agent_settings(inventory, inventory.hosts[1])
    written = sources.parse(text, source="agent.hcl", kind="hcl", warn=pytest.fail)
    del written["data_dir"], written["tls"]["defaults"]
    written.pop("file_relative_paths", None)
    enrollment = Enrollment(address="10.0.0.5", caches_dns=True)
    enrolled, given = replace(held, enrollment=enrollment), {"data_dir": "/d"}
    found = enrolled_defaults(
        enrolled, given, lambda: [InterfaceAddress("eth0", "10.0.0.5")], lambda _: ""
    )
    assert sources.merge(sources.from_flags(found), written) == sources.from_flags(found)
    assert enrolled_defaults(held, given, tuple, lambda _: "") == {}


@pytest.mark.parametrize("allow_stale", [True, False])
@pytest.mark.parametrize("is_new", [True, False])
def test_only_a_new_host_that_allows_stale_answers_caches_dns(held, is_new, allow_stale):
    enrolled = replace(held, enrollment=Enrollment(address="127.0.0.1", caches_dns=is_new))
    given = sources.from_flags({"data_dir": "/d", "dns_config.allow_stale": allow_stale})
    found = enrolled_defaults(enrolled, given, tuple, lambda _: "")
    assert found.get("dns_config.use_cache", False) == (is_new and allow_stale)


def listening(held, first, sources, present=(), **given):
    """The bind and HTTPS addresses of a host with these source addresses for its servers."""
    routes = {f"10.0.9.{number}:8300": source for number, source in enumerate(sources)}
    grant = replace(held.grant, placement=replace(held.grant.placement, servers=tuple(routes)))
    found = enrolled_defaults(
        replace(held, grant=grant, enrollment=Enrollment(address=first)),
        {"data_dir": "/d"} | given,
        lambda: [InterfaceAddress("eth0", each) for each in ("172.17.0.1", *present)],
        (routes | {"10.7.0.1": "10.7.0.5"}).get,
    )
    return {found["bind_addr"], *found["addresses.https"].split()} - {"127.0.0.1"}


@pytest.mark.parametrize(
    ("first", "sources", "present", "bound"),
    [
        ("10.0.0.5", ["", "127.0.0.1", "10.0.0.6"], [], "10.0.0.6"),
        ("10.0.0.5", ["10.0.0.6"], ["10.0.0.5"], "10.0.0.6"),
        ("10.0.0.5", ["10.1.0.5", "10.0.0.5"], ["10.0.0.5"], "10.0.0.5"),
        ("10.0.0.5", ["11.0.0.5"], ["10.0.0.5"], "10.0.0.5"),
        ("11.0.0.5", ["11.0.0.6"], [], "11.0.0.6"),
        ("fd00::5", ["fd00::6"], [], "fd00::6"),
    ],
)
def test_an_enrolled_host_binds_where_it_reaches_the_servers(held, first, sources, present, bound):
    assert listening(held, first, sources, present) == {bound}


@pytest.mark.parametrize("source", ["", "11.0.0.5"])
def test_an_enrolled_host_takes_a_public_address_only_by_a_setting(held, source):
    assert "11.0.0.5" not in listening(held, "10.0.0.5", [source], ["11.0.0.5"])
    present = [InterfaceAddress("eth0", "11.0.0.5")]
    assert not candidates(LastAddress("10.0.0.5", "eth0"), "10.0.0.5", [source], present)
    assert listening(held, "10.0.0.5", [source], bind_addr="11.0.0.5") == {"11.0.0.5"}
    assert listening(held, "10.0.0.5", [source], retry_join=["10.7.0.1"]) == {"10.7.0.5"}


@pytest.mark.parametrize(
    "saved", ["%s\r\nInvitation 1 admits db.\r\n", "$ invite\n%s\n$ ", '{"Secret": "%s", "ID": 1}']
)
def test_an_invitation_is_found_in_all_that_the_command_printed(saved):
    invitation = InvitationText(id="1", secret="hush", servers=("a:8300",), root_keys=(b"key",))
    text = invitation_text.encode(invitation)
    assert invitation_text.decode(saved % text) == invitation
    with pytest.raises(ValueError, match="more than one"):
        invitation_text.decode(saved % text * 2)
