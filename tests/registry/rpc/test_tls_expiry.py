"""An open TLS connection ends after its peer's certificate has expired."""

import ssl
from types import SimpleNamespace

import pytest

from lictor.registry.rpc.tls_streams import SUPERSEDED_GRACE, OpenStreams, Terms
from lictor.runtime.tls import ObservedContext

NOT_AFTER = "Jan  2 00:00:00 2030 GMT"
END = ssl.cert_time_to_seconds(NOT_AFTER)


class Stream:
    """A connection after its handshake, and its own protocol."""

    def __init__(self, certificate):
        self.tls = SimpleNamespace(getpeercert=lambda: certificate)
        self.is_retired = self.is_closed = False

    def get_extra_info(self, name):
        return self.tls

    def get_protocol(self):
        return self

    def retire(self):
        self.is_retired = True

    def is_closing(self):
        return self.is_closed

    def close(self):
        self.is_closed = True

    abort = close


@pytest.fixture
def streams():
    return OpenStreams(lambda *_: None)


def connect(streams, *certificates):
    context = ObservedContext(ssl.PROTOCOL_TLS_CLIENT)
    streams.observe([(context, Terms("rpc", b"authorities"))])
    opened = [Stream(certificate) for certificate in certificates]
    for stream in opened:
        context.on_stream(stream)
    return opened


def poll(streams, now, wall):
    streams.retire_expired(now=now, wall=wall)
    streams.review(now=now)


def test_only_the_connection_with_the_expired_certificate_ends(streams):
    later = {"notAfter": NOT_AFTER.replace("Jan", "Feb")}
    expiring, *others = connect(streams, {"notAfter": NOT_AFTER}, later, None, {})
    for now, state in ((0, (False, False)), (99, (False, False)), (100, (True, False))):
        poll(streams, now, END - 100 + now)
        assert (expiring.is_retired, expiring.is_closed) == state
    poll(streams, 100 + SUPERSEDED_GRACE, END + SUPERSEDED_GRACE)
    assert expiring.is_closed
    assert not any(stream.is_retired or stream.is_closed for stream in others)
    poll(streams, 40 * 86400, END + 40 * 86400)
    assert [stream.is_retired for stream in others] == [True, False, False]


def test_a_clock_that_jumps_ahead_ends_no_connection(streams):
    (stream,) = connect(streams, {"notAfter": NOT_AFTER})
    poll(streams, 0, END - 100)
    poll(streams, 1, END + 86400)
    assert not stream.is_retired
