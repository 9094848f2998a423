"""The ports that ``lictor run`` chooses."""

from contextlib import closing

import pytest
from support.processes import free_port

from lictor.connect.proxycfg.snapshot import Address
from lictor.run.options import RunFailed
from lictor.run.ports import address_variable, choose_ports
from lictor.run.sockets import Reservations


def service(*upstreams):
    return {"Name": "api", "Connect": {"SidecarService": {"Proxy": {"Upstreams": [*upstreams]}}}}


def port_of(own, registered=(), take=lambda _: True):
    assert choose_ports(own, registered, take, is_auto=True)["PORT"] == str(own["Port"])
    return own["Port"]


def test_only_chosen_ports_become_variables():
    db = {"DestinationName": "db", "LocalBindAddress": "::1"}
    own = service(db, {"DestinationName": "mq", "LocalBindPort": 1}) | {"Port": 80}
    variables = choose_ports(own, (), lambda _: True, is_auto=False)
    assert variables == {"DB_ADDR": f"[::1]:{db['LocalBindPort']}"}


def test_each_variable_has_a_name_that_a_shell_can_read():
    assert [*map(address_variable, ["user-db", "3d.v2"])] == ["USER_DB_ADDR", "_3D_V2_ADDR"]


def test_a_restart_gets_the_same_port_unless_something_else_claims_it():
    port = port_of(service())
    assert port_of(service(), [{"Service": "api", "Port": port}]) == port
    fixed = {"DestinationName": "db", "LocalBindPort": port}
    assert port not in {
        port_of(service(fixed)),
        port_of(service() | {"Meta": {"version": "2"}}),
        port_of(service(), take=lambda address: address.port != port),
        port_of(service(), [{"Service": "web", "Port": port}]),
        port_of(service(), [{"Service": "proxy", "Proxy": {"Upstreams": [fixed]}}]),
    }


def test_no_free_port_is_an_error():
    with pytest.raises(RunFailed):
        port_of(service(), take=lambda _: False)


@pytest.mark.needs_linux
def test_two_runs_do_not_choose_one_port_before_their_programs_listen():
    address = Address("127.0.0.1", free_port())
    with closing(Reservations()) as first, closing(Reservations()) as second:
        assert first.choose(address)
        assert not second.choose(address)
        assert first.take(address)
