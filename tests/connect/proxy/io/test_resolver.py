"""Hosts that are known by name, and a loop that does not wait for them."""

import threading
from itertools import count

import pytest

from lictor.connect.proxy.io.resolver import REFRESH_INTERVAL, HostResolver

LONG = 30.0


class Server:
    """Answers when it is let, and counts how often it was asked."""

    def __init__(self):
        self.answers = threading.Event()
        self.address = "10.0.0.1"
        self.lookups = 0

    def look_up(self, host):
        self.lookups += 1
        self.answers.wait(LONG)
        if not self.address:
            raise OSError(-2, "Name or service not known")
        return self.address


def test_ip_literals_need_no_lookup():
    names = HostResolver(lambda host: pytest.fail(f"{host} was looked up"))
    for address in ("10.0.0.1", "::1", "fe80::1%lo"):
        assert names.address_of(address, 0.0) == address


def test_a_slow_lookup_does_not_block_the_loop():
    server = Server()
    names = HostResolver(server.look_up, timeout=0.0)
    for _ in range(3):
        with pytest.raises(OSError, match="still being looked up"):
            names.address_of("db", 0.0)
    assert server.lookups == 1
    server.answers.set()
    for _ in count():
        try:
            assert names.address_of("db", 0.0) == "10.0.0.1"
        except OSError:
            threading.Event().wait(0.01)
        else:
            break


def test_the_last_address_stays_until_a_new_one_resolves():
    server = Server()
    server.answers.set()
    names = HostResolver(server.look_up, timeout=LONG)
    assert names.address_of("db", 0.0) == "10.0.0.1"
    server.address = ""
    for again in range(1, 4):
        assert names.address_of("db", again * REFRESH_INTERVAL) == "10.0.0.1"


def test_a_lookup_failure_is_reported():
    server = Server()
    server.answers.set()
    server.address = ""
    with pytest.raises(OSError, match="Name or service not known"):
        HostResolver(server.look_up, timeout=LONG).address_of("db", 0.0)
