"""The error of a listener that cannot be bound."""

import errno

import pytest

from lictor.daemon.listeners import listener_errors
from lictor.registry.config import Listen


@pytest.mark.parametrize(
    ("port", "number", "is_named"),
    [(53, errno.EACCES, True), (8600, errno.EACCES, False), (53, errno.EADDRINUSE, False)],
)
def test_a_denied_low_port_names_the_capability(port, number, is_named):
    with (
        pytest.raises(OSError, match="DNS") as caught,
        listener_errors("DNS", Listen("127.0.0.1", port)),
    ):
        raise OSError(number, "")
    assert ("CAP_NET_BIND_SERVICE" in str(caught.value)) == is_named
