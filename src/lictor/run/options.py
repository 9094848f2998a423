"""The options of ``lictor run``, as parsed from the command line."""

from __future__ import annotations

from typing import Any, Final, Literal, TypeAlias

import msgspec

from lictor.connect.sidecar.options import Plan

NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127
"""Exit codes. Source: POSIX, the shell."""
RESTART_TIMEOUT: Final = 60.0
"""The shortest default of ``-env-restart-timeout``, in seconds."""

DataPlane: TypeAlias = Literal["", "builtin", "envoy", "node-proxy"]


class RunFailed(Exception):
    """``lictor run`` cannot go on. It cleans up, prints the message, and exits with ``code``."""

    def __init__(self, message: str, *, code: int = 1) -> None:
        super().__init__(message)
        self.code = code


class CannotClose(RunFailed):
    """This run cannot close its program's port. The message is the cause."""


class KeysPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The ``-env-*`` flags."""

    prefixes: tuple[str, ...]
    """Each ends with a slash."""
    allowed: tuple[str, ...]
    restart: bool
    timeout: float | None
    """``None`` derives it from the duration of the first start."""


class LoginPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The ``-login-*`` flags."""

    method: str
    bearer_token_file: str
    meta: dict[str, str]


class RunPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed command line. Durations are in seconds."""

    service: dict[str, Any]
    """The service definition as the API takes it, from the file and the flags."""
    definition_file: str
    """The absolute path of ``-definition``; empty without one."""
    is_port_auto: bool
    command: tuple[bytes, ...]
    """Empty if something else starts the program. Arguments need not be UTF-8."""
    check: str
    """``tcp``, ``none``, ``grpc[:SERVICE]``, or the path of an HTTP check."""
    check_command: str
    """If set, it replaces ``check``."""
    check_interval: float
    data_plane: DataPlane
    """Empty outside the mesh."""
    protocol: str
    """Empty if the run declares none."""
    closes_port: bool
    """Whether to close the program's port where that is possible."""
    must_close_port: bool
    """Whether the run must fail where it cannot close the port."""
    is_public: bool
    has_old_unit: bool
    """Whether a unit of 0.6.0 starts this run, and so withholds CAP_NET_ADMIN by default."""
    permanent_code: int
    """The exit code for an error that no restart fixes."""
    unit: str
    """The instance of ``lictor-run@`` that starts this run, if any."""
    proxy: Plan
    """The options of the sidecar, except for its ID, and those of the log."""
    envoy_flags: tuple[str, ...]
    """For ``lictor connect envoy``."""
    wait_for_upstreams: bool
    start_timeout: float
    drain_delay: float
    stop_signal: int
    stop_timeout: float
    pass_token: bool
    keys: KeysPlan | None
    login: LoginPlan | None

    @property
    def name(self) -> str:
        """The name of the service."""
        return str(self.service["Name"])
