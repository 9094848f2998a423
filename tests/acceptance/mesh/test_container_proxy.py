"""The proxy of a host's containers, with real processes and rules. tests/containers has Docker."""

import http.client
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest
from dnslib import DNSRecord
from support.container_host import NAME_SERVER, ContainerHost
from support.namespaces import knocking
from support.polling import wait_for
from support.sidecars import forget_intention, intend

from lictor.connect.units import control
from lictor.connect.units.control import HOLD_LEASE, renew_hold
from lictor.connect.units.model import Unit

pytestmark = [
    pytest.mark.needs_root,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_nftables,
    pytest.mark.no_fork,
    pytest.mark.timeout(200),
]

TCP, HTTP = {"mesh": "tcp"}, {"mesh": "http"}
CALLER = TCP | {"port": "none"}


def greet(link):
    """Speak first, with both addresses of the call, and then echo."""
    link.sendall(f"{link.getpeername()[0]} {link.getsockname()[0]}\n".encode())
    while chunk := link.recv(1 << 20):
        link.sendall(chunk)


def show_request(link):
    while request := link.recv(65536):
        link.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(request), request))


def greeting(caller, host, port=80, timeout=30):
    """The two addresses that the program sees; empty if the call fails."""
    with suppress(OSError), caller.dial(host, port, timeout) as link:
        return link.recv(99).decode().split()
    return []


def held_call(caller, callee):
    link = caller.dial(callee.address, 80)
    assert link.recv(99)
    return link


def echoes(link):
    with suppress(OSError):
        link.sendall(b"ping")
        return link.recv(4) == b"ping"
    return False


def get(caller, host, path="/", headers=None):
    with closing(http.client.HTTPConnection(host)) as connection:
        connection.sock = caller.dial(host, 80)
        connection.request("GET", path, headers=headers or {})
        response = connection.getresponse()
        return response.status, response.read().decode()


def bridge_bytes(container):
    rows = Path(f"/proc/{container.process.pid}/net/dev").read_text().splitlines()
    return sum(int(row.split()[1]) for row in rows if row.split()[0].startswith("eth"))


@pytest.fixture
def host():
    with closing(ContainerHost(with_envoy=True)) as started:
        yield started
        print(log := started.log())
        assert "Traceback" not in log


@pytest.fixture
def shop(host):
    """A labelled caller, a labelled server with a second port, and an unlabelled neighbor."""
    web, neighbor = host.create("web", CALLER).join(1, 2), host.create("plain").join(1, 3)
    db = host.create("db", TCP | {"closed": "82"}).join(1, 4)
    for port in (80, 81, 82):
        db.serve(port, greet)
    host.announce(web, neighbor, db)
    return web, db, neighbor


def test_intentions_decide_at_every_port_and_a_call_crosses_no_bridge(host, shop):
    web, db, neighbor = shop
    assert greeting(web, db.address) == greeting(web, db.address, 81) == [web.address, db.address]
    assert not greeting(web, db.address, 82)
    assert not any(greeting(neighbor, db.address, port, 0.3) for port in (80, 81, 15007))
    with pytest.raises(ConnectionRefusedError):
        web.dial(neighbor.address, 1)
    with web.inside(socket.socket, type=socket.SOCK_DGRAM) as resolver:
        resolver.settimeout(10)
        resolver.sendto(DNSRecord.question("db.service.consul").pack(), (NAME_SERVER, 53))
        virtual = str(DNSRecord.parse(resolver.recv(512)).a.rdata)
    assert greeting(web, virtual) == [web.address, db.address]

    with held_call(web, db) as link, ThreadPoolExecutor(1) as writer:
        before, payload = bridge_bytes(db), os.urandom(8 << 20)
        writer.submit(link.sendall, payload)
        with link.makefile("rb") as answer:
            assert answer.read(len(payload)) == payload
        assert bridge_bytes(db) - before < 100_000
        intend(host.agent, "web", "db", "deny")
        wait_for("the end of the denied call", lambda: not echoes(link))
    assert not greeting(web, db.address)
    assert not greeting(web, db.address, 81)
    forget_intention(host.agent, "web", "db")
    wait_for("an allowed call", lambda: greeting(web, db.address))


def test_http_permissions_and_the_label_allow_apply(host):
    web, cron = host.create("web", CALLER).join(1, 2), host.create("cron", CALLER).join(1, 3)
    api = host.create("api", HTTP | {"allow": "web:80, cron:81"}).join(1, 4)
    host.announce(web, cron, api.serve(80, show_request).serve(81, greet))
    status, seen = get(web, api.address, headers={"X-Forwarded-Client-Cert": "forged"})
    assert (status, "/svc/web" in seen, "forged" in seen) == (200, True, False)
    assert get(cron, api.address)[0] == 403
    assert (greeting(web, api.address, 81), greeting(cron, api.address, 81)[0]) == (
        [],
        cron.address,
    )
    permissions = [
        {"Action": "allow", "HTTP": {"PathPrefix": "/public"}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/"}},
    ]
    entry = {"Kind": "service-intentions", "Name": "api"}
    host.agent.put("/v1/config", entry | {"Sources": [{"Name": "web", "Permissions": permissions}]})
    wait_for("the permissions", lambda: get(web, api.address, "/admin")[0] == 403)
    assert get(web, api.address, "/public")[0] == 200


def test_the_network_still_decides_and_the_program_sees_the_dialed_address(host, shop):
    web, db, _ = shop
    far = host.create("far", CALLER).join(2, 2)
    host.announce(far)
    host.until_serving()
    assert not greeting(far, db.address, timeout=0.5)
    with held_call(web, db) as link:
        db.join(2, 4)
        wait_for("the second network", lambda: greeting(far, db.addresses[2], timeout=2))
        wait_for(
            "its address", lambda: greeting(far, db.addresses[2]) == [far.address, db.addresses[2]]
        )
        assert echoes(link)
        rule = f"ip saddr {web.address} ip daddr {db.address} drop"
        chain = f"chain apart {{ type filter hook forward priority 0; {rule}; }}"
        host.outside.run(f"nft add table bridge apart {{ {chain}; }}")
        wait_for("the end of the call", lambda: not echoes(link), seconds=10)
    assert not greeting(web, db.address, timeout=0.5)
    host.outside.run("nft delete table bridge apart")
    assert greeting(web, db.address)


def test_a_starting_container_is_never_open_and_an_allowed_call_to_it_waits(host, shop):
    web, _, neighbor = shop
    host.until_serving()
    with knocking(neighbor.inside, "10.99.1.9", 80), ThreadPoolExecutor(1) as thread:
        for _ in range(3):
            new = host.create("new", TCP).serve(80, greet).join(1, 9)
            assert host.outside(partial(greeting, neighbor, new.address, timeout=0.3)) == []
            with host.outside(socket.socket) as from_host:
                from_host.settimeout(0.3)
                assert from_host.connect_ex((new.address, 80))
            call = thread.submit(greeting, web, new.address)
            host.announce(new)
            assert call.result() == [web.address, new.address]
            host.remove(new)
            host.sync()
            for caller in (web, neighbor):
                caller.inside.run("ip neighbor flush all")
            wait_for("a call that is not accepted", lambda: not connects(web, "10.99.1.9"))


def connects(caller, address):
    with suppress(OSError), caller.dial(address, 80, 0.2):
        return True
    return False


def test_an_unlabelled_container_is_held_only_until_it_is_listed_or_the_sync_hangs(host, shop):
    neighbor = shop[2]
    first = host.create("first").serve(80, greet).join(1, 8)
    assert not greeting(neighbor, first.address, timeout=0.3)
    with (
        first.inside(socket.socket, type=socket.SOCK_DGRAM) as held,
        neighbor.inside(socket.socket, type=socket.SOCK_DGRAM) as other,
    ):
        for each in (held, other):
            each.bind(("", 5300))
            each.settimeout(10)
        other.sendto(b"unasked", (first.address, 5300))
        held.sendto(b"query", (neighbor.address, 5300))
        other.sendto(b"answer", other.recvfrom(9)[1])
        assert held.recv(9) == b"answer"
    host.announce(first)
    assert greeting(neighbor, first.address)
    host.syncing.clear()
    host.sync()
    second = host.create("second").serve(80, greet).join(1, 9)
    for _ in range(int(HOLD_LEASE) + 2):  # as while the sync awaits the engine's answer
        renew_hold(host.folder / "data")
        assert not greeting(neighbor, second.address, timeout=1)
    wait_for(
        "the end of the hold", lambda: connects(neighbor, second.address), seconds=HOLD_LEASE + 5
    )


def test_only_allowed_calls_from_before_the_ports_closed_go_on(host):
    host.syncing.clear()
    host.stop_parent()
    callers = [
        host.create(name, CALLER).join(1, n) for n, name in enumerate(("job", "late", "bad"), 2)
    ]
    neighbor, db = (
        host.create("plain").join(1, 5),
        host.create("db", TCP).join(1, 6).serve(80, greet),
    )
    intend(host.agent, "bad", "db", "deny")
    job, late, bad, plain = (held_call(each, db) for each in (*callers, neighbor))
    with job, late, bad, plain:
        host.start_parent()
        wait_for("the parent", host.sync)
        host.announce(callers[0], callers[2], neighbor, db)
        host.announce(callers[1])
        host.syncing.set()
        for link in (bad, plain):
            wait_for("the end of a call", lambda link=link: not echoes(link))
        assert echoes(job)
        assert echoes(late)
        wait_for("the flow", lambda: "job" in str(host.agent.get("/v1/lictor/flows")))
        intend(host.agent, "job", "db", "deny")
        wait_for("the end of the denied call", lambda: not echoes(job))
        assert echoes(late)


def test_ports_stay_closed_through_a_flush_and_every_kill(host, shop):
    web, db, neighbor = shop
    host.until_serving()
    with knocking(neighbor.inside, db.address, 80):
        with held_call(web, db) as link:
            for container in (web, db):
                container.inside.run("nft flush ruleset")
            assert greeting(web, db.address)
            host.agent.kill()
            assert greeting(web, db.address)
            host.agent.restart()
            assert echoes(link)
        for position in (-1, 0):  # a worker, and the proxy's main process
            host.children()[position].kill()
            wait_for("the proxy", lambda: greeting(web, db.address))
        host.syncing.clear()
        host.stop_parent(signal.SIGKILL)
        assert not greeting(web, db.address, timeout=0.5)
        with web.inside(socket.socket, type=socket.SOCK_DGRAM) as resolver:
            resolver.settimeout(0.5)
            resolver.connect((NAME_SERVER, 53))
            resolver.send(DNSRecord.question("db").pack())
            with pytest.raises(TimeoutError):  # a refusal would fail the lookup at once
                resolver.recv(512)
        host.start_parent()
        wait_for("the proxy, without the sync", lambda: greeting(web, db.address, timeout=2))


def assert_confined(process, host):
    status = dict(
        line.split(":", 1) for line in Path(f"/proc/{process.pid}/status").read_text().splitlines()
    )
    assert 0 not in {*process.uids(), *process.gids()}
    assert [int(status[name], 16) for name in ("CapPrm", "CapEff", "CapAmb")] == [0, 0, 0]
    assert (status["Groups"].strip(), status["NoNewPrivs"].strip()) == ("", "1")
    assert not Path(f"/proc/{process.pid}/ns/net").samefile(host.outside.path)


@pytest.mark.needs_envoy
def test_envoy_is_a_confined_child_and_shares_the_mesh(host, shop):
    web, db, neighbor = shop
    rpc = host.create("rpc", {"mesh": "grpc"}).join(1, 5).serve(80, greet).serve(81, greet)
    host.announce(rpc)
    assert greeting(web, rpc.address, 81)
    assert greeting(rpc, db.address) == [rpc.address, db.address]
    assert not greeting(neighbor, rpc.address, 81, 0.3)
    for child in host.children():
        assert_confined(child, host)
    assert len({child.uids().real for child in host.children()}) == 2
    listening = {
        row.split()[3].rpartition(":")[2] for row in rpc.inside.run("ss -Hltn").splitlines()
    }
    assert listening == {"80", "81", "15001", "15006", "21000"}
    host.remove(rpc)
    wait_for("Envoy's end", lambda: len({child.uids().real for child in host.children()}) == 1)


def test_the_parent_takes_no_process_of_the_host_for_a_container(host):
    host.syncing.clear()
    db = host.create("db", TCP).join(1, 2)
    processes = (
        control.Process("a", host.parent.pid, ""),
        control.Process("b", db.process.pid, "b" * 64),
    )
    units = tuple(control.PlacedUnit(Unit(container=each.container), each) for each in processes)
    desired = control.Desired(version="", owner="test", agent_socket="/absent", units=units)
    status = control.exchange(host.folder / "data", desired)
    assert (status.closed, sorted(status.errors)) == (frozenset(), ["a", "b"])
    for namespace in (host.outside, db.inside):
        assert "lictor-unit" not in namespace.run("nft list tables")


def test_containers_that_are_gone_leave_nothing_in_the_proxy(host, shop):
    web, db, _ = shop
    assert greeting(web, db.address)

    def descriptors():
        return [each.num_fds() for each in (*host.children()[1:], host.children()[0].parent())]

    def come_and_go():
        job = host.create("job", TCP).join(1, 9).serve(80, greet)
        host.announce(job)
        assert greeting(job, db.address)
        host.remove(job)
        host.sync()

    before = descriptors()
    for _ in range(3):
        come_and_go()
    wait_for("no instance", lambda: "job" not in str(host.agent.get("/v1/agent/services")))
    wait_for(
        "closed files",
        lambda: all(now <= then + 4 for now, then in zip(descriptors(), before, strict=True)),
    )
