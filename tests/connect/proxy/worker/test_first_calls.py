"""A pod's call to an unknown address waits until the main process has looked that up."""

import pytest
from msgspec import convert
from support.mesh.units import DECLARED, HOSTS, Stack

from lictor.connect.discovery.config_entries import MeshSettings
from lictor.connect.proxy.ipc import Located, Lookup
from lictor.connect.proxycfg.snapshot import PATIENT_TIMEOUT, Address

DB = Address(host=HOSTS[0], port=DECLARED)


class Pod(Stack):
    """``web`` has not called anything yet."""

    def __init__(self, **options):
        super().__init__(**options)
        self._upstreams = self.web.snapshot.upstreams
        self.web.change(upstreams=())
        self.web.change_container(follows_calls=True)

    @property
    def lookups(self):
        return [each.address for each in self.web.counted if isinstance(each, Lookup)]

    def locate_db(self):
        self.web.change(upstreams=self._upstreams)
        self.web.send(Located(DB, is_outside=False))
        self.settle()


@pytest.mark.parametrize("is_one_hop", [False, True])
def test_first_calls_share_a_lookup_and_lose_no_byte(is_one_hop):
    pod = Pod(is_one_hop=is_one_hop)
    pod.send(pod.connect(), b"first")
    pod.send(pod.connect(), b"second")
    pod.pass_time(1)
    assert (pod.lookups, pod.db.applications, pod.network_connections) == ([DB], [], 0)
    pod.locate_db()
    pod.send(pod.connect(), b"third")
    assert {end.read() for end in pod.db.applications} == {b"first", b"second", b"third"}
    pod.pass_time(PATIENT_TIMEOUT)
    assert (pod.lookups, any(client.was_reset for client in pod.clients)) == ([DB], False)
    pod.assert_nothing_is_left()


def test_an_answer_releases_only_the_calls_to_its_address():
    pod = Pod()
    client = pod.connect()
    pod.web.send(Located(Address(host=HOSTS[1], port=DECLARED), is_outside=True))
    assert (client.was_reset, pod.network_connections) == (False, 0)


@pytest.mark.parametrize(
    ("is_outside", "is_mesh_only", "passes"),
    [(True, False, True), (True, True, False), (False, False, False)],
)
def test_a_virtual_address_passes_if_lictor_has_not_given_it_out(is_outside, is_mesh_only, passes):
    pod, address, reached = Pod(), Address(host="240.0.0.5", port=DECLARED), []
    mesh = {"TransparentProxy": {"MeshDestinationsOnly": is_mesh_only}}
    pod.web.change(mesh=convert(mesh, MeshSettings))
    pod.loop.outside[Address(host=address.host, port=21000)] = reached.append  # see UnitLoop
    client = pod.send(pod.connect(host=address.host), b"plain")
    pod.web.send(Located(address, is_outside=is_outside))
    assert ([end.read() for end in reached], client.was_reset) == ([b"plain"] * passes, not passes)


def test_a_call_without_an_answer_is_reset_and_never_passes():
    pod = Pod()
    client = pod.connect()
    pod.pass_time(PATIENT_TIMEOUT - 0.1)
    assert not client.was_reset
    pod.pass_time(0.2)
    assert client.was_reset
    pod.locate_db()
    assert (pod.db.applications, pod.network_connections) == ([], 0)
    pod.assert_nothing_is_left()


def test_a_call_after_an_unanswered_lookup_asks_again():
    pod = Pod()
    pod.connect()
    pod.pass_time(PATIENT_TIMEOUT + 1)
    pod.connect()
    assert pod.lookups == [DB, DB]
