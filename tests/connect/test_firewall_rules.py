"""The firewall rules that the tests in namespaces do not exercise."""

from ipaddress import ip_address, ip_network

import pytest

from lictor.connect.firewall.rules import PortUse, Redirection, obsolete_tables, restore_input


def rules(version, **fields):
    redirection = Redirection(proxy_uid="1", inbound_port=20000, outbound_port=15001, **fields)
    return restore_input(redirection, version, []).splitlines()


@pytest.mark.parametrize(
    ("version", "address", "port", "expected"),
    [
        (4, "10.0.0.1", 0, "--dport 53 -j DNAT --to-destination 10.0.0.1"),
        (4, None, 8600, "-d 127.0.0.1 --dport 53 -j DNAT --to-destination 127.0.0.1:8600"),
        (6, "fd00::1", 8600, "-d fd00::1 --dport 53 -j DNAT --to-destination [fd00::1]:8600"),
    ],
)
def test_dns_is_redirected_in_its_own_ip_version(version, address, port, expected):
    fields = {"dns_ip": address and ip_address(address), "dns_port": port}
    assert f"-A CONSUL_DNS_REDIRECT -p udp {expected}" in rules(version, **fields)
    assert not [rule for rule in rules(10 - version, **fields) if "DNAT" in rule]


def test_a_network_is_excluded_before_the_redirection():
    found = rules(4, exclude_outbound_cidrs=(ip_network("10.0.0.0/8"), ip_network("fd00::/8")))
    assert found.index("-A CONSUL_PROXY_OUTPUT -d 10.0.0.0/8 -j RETURN") < found.index(
        "-A CONSUL_PROXY_OUTPUT -j CONSUL_PROXY_REDIRECT"
    )
    assert "fd00" not in "".join(found)


@pytest.mark.parametrize(
    ("table", "use", "if_listening", "if_unused"),
    [
        ("80-db", {}, False, False),
        ("80-db", {"is_closed": False}, True, True),
        ("80-db", {"is_closed": False, "has_program": True}, False, True),
        ("80-db", {"is_closed": False, "service": "other"}, False, False),
        ("80-db.unit", {"is_closed": False}, False, False),
        ("80-other", {}, True, True),  # replaced by the run's own table
        ("80-other", {"has_program": True}, False, False),
        ("81-db", {}, False, False),  # of another instance, whose program may be starting
        ("81-db.unit", {"unit": "db"}, False, True),
        ("81-db2.unit", {"unit": "db"}, False, False),
        ("81", {}, False, True),
    ],
)
def test_which_lasting_tables_a_start_removes(table, use, if_listening, if_unused):
    use = PortUse(**{"port": 80, "is_closed": True, "has_program": False, "service": "db"} | use)
    listing = f"table inet filter\ntable inet lictor-closed-{table}\n"
    assert bool(obsolete_tables(listing, use, lambda _: True)) is if_listening
    assert bool(obsolete_tables(listing, use, lambda _: False)) is if_unused
    held = f"{listing}table inet lictor-port-{table[:2]}-7\n"
    assert not obsolete_tables(held, use, lambda _: False)
