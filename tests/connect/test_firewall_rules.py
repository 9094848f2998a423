"""The iptables rules that the namespace test does not exercise."""

from ipaddress import ip_address, ip_network

import pytest

from lictor.connect.firewall.rules import Redirection, restore_input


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
