"""Which errors at the start of an agent fail its unit for good."""

import errno

import pytest

from lictor.daemon.host_env import load_on_host
from lictor.daemon.supervision.start_errors import is_permanent
from lictor.raft.errors import CorruptStorage, DiskFull, StorageError
from lictor.registry.errors import InvalidConfig, Refused, Unavailable
from lictor.registry.membership.errors import MembershipError


@pytest.mark.parametrize(
    ("error", "cause", "expected"),
    [
        (CorruptStorage(), None, True),
        (DiskFull(), None, False),
        (StorageError(), OSError(errno.ENOSPC, ""), False),
        (InvalidConfig("cannot enroll"), Refused(), True),
        (InvalidConfig("cannot enroll"), Unavailable(), False),
        (MembershipError(), None, False),
        (OSError(errno.EROFS, ""), None, True),
        (OSError(errno.EADDRNOTAVAIL, ""), None, False),
        (OSError(errno.EADDRINUSE, ""), None, False),
    ],
)
def test_an_error_is_permanent_unless_its_cause_can_pass(error, cause, expected):
    error.__cause__ = cause
    assert is_permanent(error) == expected


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("", False),
        ('bind_addr = "{{ GetInterfaceIP `wg0` }}"', False),
        ('advertise_addr = "{{ GetPrivateIP }}"', False),
        ('bind_addr = "{{ GetPrivatIP }}"', True),
        ('log_levle = "info"', True),
    ],
)
def test_an_address_that_is_not_up_yet_is_not_permanent(monkeypatch, tmp_path, setting, expected):
    monkeypatch.setattr("lictor.daemon.host_env.interface_addresses", list)
    with pytest.raises(InvalidConfig) as raised:
        load_on_host(paths=[], fragments=[f'data_dir = "{tmp_path}"\n{setting}'])
    assert is_permanent(raised.value) == expected
