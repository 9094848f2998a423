"""The rules of a unit. tests/acceptance/mesh/test_container_proxy.py has them in a kernel."""

import pytest

from lictor.connect.firewall.kernel import explained
from lictor.connect.units.model import PodSettings, Unit
from lictor.connect.units.network import DOCKER_NAME_SERVER, name_server_in
from lictor.connect.units.rules import LASTING, Redirected, UnitRules, lasting_table, redirection


def redirecting(redirected, pod=None):
    unit = Unit(container="a", name="db", pod=pod)
    return redirection(LASTING, UnitRules(unit=unit, redirected=redirected))


@pytest.mark.parametrize("pod", [None, PodSettings()])
def test_the_rules_need_no_fib(pod):
    unit = Unit(container="a", name="db", port=80, interfaces=("10.0.0.2/24",), pod=pod)
    words = lasting_table(UnitRules(unit=unit, name_server="127.0.0.11")).split()
    assert "redirect" in words
    assert "fib" not in words


@pytest.mark.parametrize("text", ["10.0.0.1 }; flush ruleset", "fe80::1%a }; flush ruleset", "db"])
def test_the_proxy_cannot_put_a_command_into_the_rules(text):
    with pytest.raises(ValueError, match=r"network|zone"):
        redirecting(Redirected((text,)))
    with pytest.raises(ValueError, match=r"address|zone"):
        redirecting(Redirected(places=((text, 80),)))
    for of_pod in (Redirected(held=(text,)), Redirected(name_servers=(text,))):
        with pytest.raises(ValueError, match=r"network|zone"):
            redirecting(of_pod, PodSettings())


def test_overlapping_destinations_become_one_interval():
    commands = redirecting(Redirected(("240.0.0.0/4", "240.0.0.7"), (443, 0, 1 << 16)))
    assert [line.partition("{")[2] for line in commands.splitlines() if "{" in line] == [
        " 240.0.0.0/4 }",
        " 443 }",
    ]


@pytest.mark.parametrize(
    ("text", "server"),
    [
        ("# made by hand\r\nnameserver ::1\r\nnameserver\t10.0.0.53\r\n", "10.0.0.53"),
        ("nameserver 999.0.0.1\n", DOCKER_NAME_SERVER),
        ("nameserver 10.0.0.1 accept\n", DOCKER_NAME_SERVER),
        ("", DOCKER_NAME_SERVER),
    ],
)
def test_only_a_valid_name_server_reaches_the_rules(text, server):
    assert name_server_in(text) == server


@pytest.mark.parametrize(
    ("line", "is_named"),
    [("tcp dport 80 redirect to :15006", True), ("list table inet absent", False)],
)
def test_an_error_names_the_rule_that_the_kernel_lacks(line, is_named):
    reason = explained(f"Error: Could not process rule: No such file or directory\n{line}\n^^^\n")
    assert (line in reason, "No such file" in reason) == (is_named, not is_named)
